"""Explains why an option's YAML cannot be read: the file, the line, and the fix."""

import re
from pathlib import Path

import yaml
from omegaconf import OmegaConf

from harness.errors import UserError
from harness.settings.folders import found

UNREADABLE = (yaml.YAMLError, UnicodeDecodeError)  # the errors for such a file, mostly without its name


def explain() -> str:
    """Return a message about the first option file that cannot be read. The user's files are checked first."""
    for path in reversed([*found("*.yaml"), *found("**/*.yaml")]):
        try:
            OmegaConf.load(path)
        except UNREADABLE as error:
            return _describe_error(path, error)
        except UserError as error:  # the file exceeds a size limit
            return str(error)
    return "an option's YAML file cannot be read: save it as UTF-8, and indent it with spaces"


def misnamed(group: str, option: str) -> str:
    """Return a message if an option's file exists under a wrong name, such as with .yml; else an empty one."""
    for path in found(f"{group}/*"):
        if path.stem == option and path.suffix.lower() in (".yml", ".yaml"):
            return f"{path} must be called {option}.yaml"
    return ""


def odd_blank() -> str:
    """Return a message about the first no-break space in an option's file, as pasted text may have; else ""."""
    for path in reversed(found("**/*.yaml")):
        before, blank, _ = path.read_text("utf-8", "replace").partition("\xa0")
        if blank:
            line = before.count("\n") + 1
            return f"{path} line {line} has a no-break space, as web pages have: type an ordinary one"
    return ""


def _describe_error(path: Path, error: Exception) -> str:
    if isinstance(error, UnicodeDecodeError):
        line = path.read_bytes().count(b"\n", 0, error.start) + 1
        return f"{path} line {line} is not UTF-8: save the file as UTF-8"
    mark = getattr(error, "problem_mark", None)
    where = f"{path} line {mark.line + 1}" if mark else f"{path}"
    problem = str(getattr(error, "problem", None) or getattr(error, "reason", error))
    if twice := re.search(r"found duplicate key (.+)", problem):
        return f"{where} has {twice[1]} a second time: keep one of them"
    if r"\t" in problem:
        return f"{where} is indented with a tab: use spaces"
    return f"{where} is not YAML ({problem}): write `key: value`, indented with spaces"
