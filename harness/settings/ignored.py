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
        is_device_file = file.name.startswith("hardware/") and file.name.count("/") > 1
        (notes if is_device_file else mistakes).extend(_describe_replaced_values(file, files[number + 1 :]))
    if mistakes and refuses:
        raise UserError(mistakes[0])
    return [*mistakes, *notes]


def _is_template(name: str, file: MergedFile) -> bool:
    """Return whether a top-level name defines a YAML anchor, and is no misspelling of a name that runs read."""
    return name in file.anchoring_names and not get_close_matches(name, _list_known_names(), cutoff=0.8)


def _is_description(name: str, file: MergedFile) -> bool:
    """Return whether a top-level value is a list, such as `tags`, or several words. No setting takes these."""
    value = file.values.get(name)
    return isinstance(value, list) or (isinstance(value, str) and " " in value.strip() and "${" not in value)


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


def _describe_replaced_values(file: MergedFile, later_files: Sequence[MergedFile]) -> Iterator[str]:
    """Yield a note for each file of conf/ that is merged after a user's file, and replaces values of it."""
    for later in later_files:
        keys = [key for key, value in file.values.items() if later.values.get(key, value) != value]
        if keys and later.is_ours and not later.is_preset:
            is_main = later.name == "config"
            fix = "set that in a file of experiment/" if is_main else "put `_self_` last in its `defaults`"
            yield f"{file.place} sets {', '.join(keys)}, which conf/{later.name}.yaml then replaces: {fix}"


def _describe_misnamed_files(invocation: Invocation) -> Iterator[str]:
    """Yield a note for each chosen option that a user's folder has only under a name that Hydra does not read."""
    for folder in _list_users_folders(invocation):
        for group, option in invocation.choices.items():
            path = folder / group.partition("@")[0] / f"{option}.yml"
            if path.is_file() and not path.with_suffix(".yaml").exists():
                yield f"{shown(path)} is not read: call it {option}.yaml"
