"""Finds the settings in a user's files that have no effect on a run."""

import re
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from pathlib import Path

from harness.errors import UserError
from harness.settings.build import nearest
from harness.settings.folders import CONF, GROUPS, shown
from harness.settings.invocation import Invocation
from harness.settings.options import plain
from harness.settings.precedence import is_ours
from harness.settings.users_files import PRESETS, MergedFile, list_merged_files


def describe_ignored_settings(invocation: Invocation, refuses: bool) -> list[str]:
    """Return a note for each file of the user's that is not read, or whose settings reach nothing.

    Args:
        refuses: whether to raise a `UserError` instead. A further section in the user's own main file stays a note,
            since the user's application may read it. So do a description, and the values of a device file that a
            machine replaces on purpose, as in the files of `twinclock calibrate`.
    """
    if invocation.hydra.job.config_name is None:  # the caller has composed the configuration from unknown files
        return []
    files = list_merged_files(invocation)
    used = _find_used_names(files, [*invocation.overrides, *invocation.hydra.overrides.hydra])
    declared = {name for file in files if "/" not in file.name for name in file.top_names}  # by the main files
    mistakes = list(_describe_misnamed_files(invocation))
    notes = []
    for number, file in enumerate(files):
        if file.is_ours:
            continue
        unknown = {name for name in file.top_names if name not in used and not _is_template(name, file)}
        if file.package in PRESETS and unknown:
            mistakes.append(f"{file.place} has no effect: begin it with the line `# @package _global_`")
            continue
        for name in sorted(unknown):
            sentence = f"{file.place} sets {name}, which nothing reads: {_suggest_key(name)}"
            if name in declared or _is_description(name, file):
                notes.append(sentence)
            elif not _is_read_by_any_option(name, invocation):
                mistakes.append(sentence)
        for later in files[number + 1 :]:
            kind = notes if _is_machines_choice(file, later) else mistakes
            kind += _describe_replaced_values(file, later)
    if mistakes and refuses:
        raise UserError(mistakes[0])
    return [*mistakes, *notes]


def _is_machines_choice(file: MergedFile, later: MergedFile) -> bool:
    """Return whether a file describes a device, such as hardware/memory/mine, and a later one its machine."""
    return (
        file.name.startswith("hardware/") and file.name.count("/") > 1 and later.name.rpartition("/")[0] == "hardware"
    )


def _is_misspelt(name: str, file: MergedFile) -> bool:
    """Return whether a top-level name has a dot or a slash, or resembles a known name that its file lacks."""
    lacking = [known for known in (*_list_known_names(), "defaults") if known not in file.top_names]
    return "." in name or "/" in name or bool(get_close_matches(name, lacking, cutoff=0.8))


def _is_template(name: str, file: MergedFile) -> bool:
    """Return whether a top-level name is there to define a YAML anchor."""
    return name in file.anchoring_names and not _is_misspelt(name, file)


def _is_description(name: str, file: MergedFile) -> bool:
    """Return whether a top-level name describes its file, by a list of tags or by a text of several words."""
    value = file.values.get(name)
    is_tags = isinstance(value, list) and all(isinstance(tag, str) for tag in value)
    is_prose = isinstance(value, str) and " " in value.strip() and "${" not in value
    return (is_tags or is_prose) and not _is_misspelt(name, file)


def _is_read_by_any_option(name: str, invocation: Invocation) -> bool:
    """Return whether an option in the user's folders refers to a top-level name. Another job may choose that option."""
    reference = re.compile(rf"\$\{{[^}}]*(?<![\w.]){re.escape(name)}\b")
    for folder in _list_users_folders(invocation):
        for file in (*folder.glob("*/*.yaml"), *folder.glob("*/*/*.yaml")):
            if reference.search(file.read_text("utf-8", "replace")):
                return True
    return False


def _list_users_folders(invocation: Invocation) -> list[Path]:
    return [Path(source.path) for source in invocation.sources if source.schema == "file" and not is_ours(source)]


def _list_known_names() -> list[str]:
    """Return the keys at the top of a configuration that a run reads."""
    groups = [group for group in GROUPS if "/" not in group and group not in PRESETS]
    return [*groups, *plain(CONF / "config.yaml"), "resume"]


def _find_used_names(files: Sequence[MergedFile], overrides: Sequence[str]) -> set[str]:
    """Return the top-level names that count as read: the known keys, and every word after a `${` in a user's value."""
    texts = list(overrides)
    for file in files:
        if not file.is_ours:
            texts += map(str, file.values.values())
    interpolations = " ".join(text.partition("${")[2] for text in texts)
    return {*_list_known_names(), *re.findall(r"[\w-]+", interpolations)}


def _suggest_key(name: str) -> str:
    first, dot, rest = name.partition(".")
    if "/" in name:
        return f"choose an option under `defaults:`, with `- override /{name}: OPTION`"
    if dot:
        return f"write `{first}:`, and indent {rest} below it"
    close = nearest(name, _list_known_names())
    return f"did you mean {close}?" if close else "move it into the section that it belongs to, or remove it"


def _describe_replaced_values(file: MergedFile, later: MergedFile) -> list[str]:
    """Return a sentence if a file of conf/ that is merged after a user's file replaces values of it."""
    keys = [key for key, value in file.values.items() if later.values.get(key, value) != value]
    if not keys or not later.is_ours or later.is_preset:
        return []
    fix = "set that in a file of experiment/" if later.name == "config" else "put `_self_` last in its `defaults`"
    return [f"{file.place} sets {', '.join(keys)}, which conf/{later.name}.yaml then replaces: {fix}"]


def _describe_misnamed_files(invocation: Invocation) -> Iterator[str]:
    """Yield a note for each chosen option that a user's folder has only under a name that Hydra does not read."""
    for folder in _list_users_folders(invocation):
        for group, option in invocation.choices.items():
            path = folder / group.partition("@")[0] / f"{option}.yml"
            if path.is_file() and not path.with_suffix(".yaml").exists():
                yield f"{shown(path)} is not read: call it {option}.yaml"
