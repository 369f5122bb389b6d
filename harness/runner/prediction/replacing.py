"""Derives a list of rules or checks from an ordinary one, so that a new entry there applies to all kinds of runs."""

from collections.abc import Mapping, Sequence


def replace_entries[Entry](
    entries: Sequence[Entry], replacements: Mapping[Entry, Sequence[Entry]]
) -> tuple[Entry, ...]:
    """Return the entries with the replacements in their places.

    >>> replace_entries("abc", {"a": [], "c": ["c", "d"]})
    ('b', 'c', 'd')
    """
    unknown = set(replacements) - set(entries)
    assert not unknown, unknown
    replaced: list[Entry] = []
    for entry in entries:
        replaced += replacements.get(entry, [entry])
    return tuple(replaced)
