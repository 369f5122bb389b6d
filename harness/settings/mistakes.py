"""Explains a user's mistake in one sentence, whichever library has detected it."""

import os
import re
import sys
from collections.abc import Sequence

from hydra.errors import HydraException, MissingConfigException, OverrideParseException
from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException

from hardware.real.world.world import explain_end
from harness.environment.hidden import scrubbed
from harness.errors import TwinclockError
from harness.settings.build import group_with, nearest, unknown_key
from harness.settings.folders import GROUPS, folders, found
from harness.settings.registrations import explain_unknown_resolver
from harness.settings.unreadable import UNREADABLE, explain, misnamed, odd_blank
from harness.terminal.commands import typed

# the errors that are printed as one sentence
MISTAKES = (TwinclockError, HydraException, OmegaConfBaseException, *UNREADABLE)


def say(sentence: str, details: str = "") -> None:
    """Print an error, and pass it to the launcher of this rank, if any, which reports it as the cause.

    Args:
        details: text to print before the error.
    """
    print(scrubbed(f"{details}error: {sentence}"), file=sys.stderr)
    explain_end(os.environ, scrubbed(f"error: {sentence}"))


def sentence(error: BaseException, overrides: Sequence[str] = ()) -> str:
    """Return an error of ours, Hydra's or OmegaConf's as one sentence that names the field, the value and the fix.

    Args:
        overrides: the overrides of a sweep's job; by default, the command line's.
    """
    if explanation := explain_unknown_resolver(str(error)):
        return explanation
    if isinstance(error, TwinclockError):
        return str(error)
    if isinstance(error, UNREADABLE):
        return explain()  # the error may not name the YAML file, so this searches for it
    if "\xa0" in str(error) and (explanation := odd_blank()):  # a no-break space
        return explanation
    if isinstance(error, MissingConfigException) and error.missing_cfg_file and error.options is not None:
        return _explain_unknown_option(str(error.missing_cfg_file), error.options)
    return _explain_library_error(error, overrides)


def _explain_unknown_option(missing_file: str, options: Sequence[str]) -> str:
    """Return a sentence about an option such as "algorithm/dpp" that is not among the `options` of its group."""
    group, _, option = missing_file.rpartition("/")
    if explanation := misnamed(group, option):
        return explanation
    parent, _, name = group.rpartition("/")
    owning_group = group_with(parent, name, option) if parent else name
    listed = ", ".join(sorted(options))
    if owning_group != name:  # a sibling group has the option
        return f"{group}={option} is unknown: did you mean {parent}/{owning_group}={option}? It has {listed}"
    close = nearest(option, options)
    hint = f"did you mean {close}? ({listed})" if close else f"use one of {listed}"
    users_folders = folders(sys.argv[1:])[1:]  # the first folder is conf/
    folder_hint = "" if users_folders else "; options of your own need --config-dir DIR"
    return f"{group}={option} is unknown: {hint}{folder_hint}"


def _explain_library_error(error: BaseException, overrides: Sequence[str]) -> str:
    """Reword an error of Hydra or OmegaConf about the command line. Any other keeps its text, on one line."""
    text = str(error) or str(error.__cause__)  # Hydra's error for an unparsable interpolation has no text
    override = re.search(r"Could not override '([^']+)'", text)
    if override and "No match in the defaults list" in text:
        if override[1].partition("@")[0] in GROUPS:
            return _explain_missing_part(override[1], overrides or sys.argv)
        return f"{override[1]} is neither a group nor a setting: `{typed('run')} --help` lists the groups"
    if merged := re.search(r"Error merging override (\S+?)=(.*)", text):
        return f"{merged[1]} cannot be {merged[2]}: {_suggest_mapping(merged[1], merged[2], overrides or sys.argv)}"
    if override:
        return _explain_unknown_override(override[1], error.__cause__)
    if isinstance(error, OverrideParseException):
        rule = "write key=value, without blanks, and with quotes around unusual values"
        return f"cannot read the override {error.override!r}: {rule}"
    if several := re.search(r"Ambiguous value for argument '([^']+)'", text):
        return f"{several[1]} has several values: add -m to run them all"
    if folder := re.search(r"Additional config directory '(.+)' not found", text):
        return f"--config-dir {folder[1]}: there is no such folder"
    return " ".join(line.strip() for line in text.splitlines() if line.strip())


def _suggest_mapping(key: str, typed_value: str, overrides: Sequence[str]) -> str:
    """Return how to type a mapping that the user gave as another type: for [2, 4], write 'key={a: 2, b: 4}'."""
    group, *names = key.split(".")
    option = next((override.partition("=")[2] for override in overrides if override.startswith(f"{group}=")), "")
    files = found(f"{group}/{option}.yaml") if option and names else []
    default = OmegaConf.select(OmegaConf.load(files[0]), ".".join(names)) if files else None
    if not isinstance(default, DictConfig):
        return "give a value of the kind that its file has"
    members = {str(name): value for name, value in default.items() if name != "_target_"}
    values = re.findall(r"[^\[\](),\s]+", typed_value)
    fits_members = min(2, len(members)) <= len(values) <= len(members)
    if not fits_members:  # show the file's defaults instead of the typed values
        values = ["null" if value is None else str(value) for value in members.values()]
    pairs = ", ".join(f"{name}: {value}" for name, value in zip(members, values, strict=False))
    return f"write '{key}={{{pairs}}}'"


def _explain_missing_part(key: str, overrides: Sequence[str]) -> str:
    """Return a sentence about a part such as algorithm/compression that the chosen algorithm lacks."""
    group, _, place = key.partition("@")  # such as "algorithm/optimizer@algorithm.server"
    parent, _, name = group.rpartition("/")
    part = f"{name}@{place.rpartition('.')[-1]}" if place else name
    choice = next((override for override in overrides if override.startswith(f"{parent}=")), f"this {parent}")
    if reason := _read_reason(parent, choice.partition("=")[2], name):
        return f"{choice} has no {key}: {reason}"
    files = found(f"{parent}/*.yaml")  # search them for the options whose `defaults` list has the part
    owners = {file.stem for file in files if f"\n  - {part}: " in file.read_text("utf-8", "replace")}
    alternatives = f", or use {parent}={'|'.join(sorted(owners))}" if owners else ""
    return f"{choice} has no {key}: leave it out{alternatives}"


def _read_reason(parent: str, option: str, part: str) -> str:
    """Return the reason why an option lacks a part, and what to use instead, from a comment in its file; "" if none."""
    files = found(f"{parent}/{option}.yaml") if option else []
    text = files[0].read_text("utf-8", "replace") if files else ""
    comment = re.search(rf"^# no {re.escape(part)}: (.+)$", text, re.MULTILINE)
    return comment[1] if comment else ""


def _explain_unknown_override(key: str, cause: BaseException | None) -> str:
    """Return a message for an override of a key that the configuration lacks, with the key that may be meant."""
    parent = getattr(cause, "parent_node", None)
    name = key.rpartition(".")[-1]
    if "@experiment." in key:  # an experiment's file overrides a group, and Hydra has put the file under its own name
        return "the file of this experiment lacks its first line: begin it with `# @package _global_`"
    if not isinstance(parent, DictConfig):
        return unknown_key(key, name, [])
    if "." not in key:
        return _explain_unknown_name(key, parent)
    names = [str(sibling) for sibling in parent if sibling != "_target_"]
    if key.count(".") > 1 and "_target_" not in parent:  # a nested mapping without a class may take new keys
        return f"{key} is not among {', '.join(names)}: write +{key}=... to add it"
    inner = parent.get("inner")
    if isinstance(inner, DictConfig) and name in inner:
        return f"{key} is not a setting: did you mean {key.removesuffix(name)}inner.{name}?"
    return unknown_key(key, name, names)


def _explain_unknown_name(key: str, config: DictConfig) -> str:
    """Return a message for an unknown key without a dot, which may mean a nested setting such as budget.epochs."""
    top = [str(name) for name in config if name != "hydra"]
    paths = {name: name for name in top}  # the dotted key of each name; if a name occurs twice, the first one wins
    for group in top:
        if OmegaConf.is_dict(config[group]):
            paths = {str(name): f"{group}.{name}" for name in config[group]} | paths
    close = nearest(key, list(paths))
    return f"{key} is not a setting: " + (f"did you mean {paths[close]}?" if close else f"use one of {', '.join(top)}")
