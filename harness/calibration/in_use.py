"""Decides which calibration of this machine a run or a sweep uses, and has it completed first.

A calibration that the user names in TWINCLOCK_CALIBRATION is used as it is. The stored one, in the cache, gets the
parts that a command needs. A sweep then works with a copy, and a resumed run takes the constants from its own record.
"""

import os
from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf, open_dict

from harness.calibration import parts
from harness.errors import UserError
from harness.records import stored_calibration
from harness.records.canonical import digest
from harness.records.own_steps import share_steps
from harness.records.record import Record
from harness.records.stored_calibration import REFERENCE
from harness.settings.folders import CONF
from harness.settings.invocation import Invocation
from harness.terminal.commands import typed
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress
lazy from harness.calibration.everything import calibrate_once  # takes seconds
lazy from harness.calibration.on_demand import create_calibration, update_calibration  # few commands need the probes

UPDATED = "TWINCLOCK_CALIBRATION_UPDATED"  # set once this command has tried an update; child processes inherit it
TRANSPORT = "protocol.transport"  # the setting of hardware that names the transport in effect
COPY = "calibration.yaml"  # the calibration's name in the folder of a sweep

_gathered = ContextVar[set[str] | None]("gathered", default=None)  # the parts that the jobs of a planned sweep need


def is_calibrated(hardware: DictConfig) -> bool:
    """Return whether the settings of hardware refer to this machine's calibration."""
    return REFERENCE in str(OmegaConf.to_container(hardware, resolve=False))


def is_twin(calibration: Mapping[str, Any]) -> bool:
    """Return whether hardware has this machine's cores at their own speed, given its `describe_calibration`."""
    settings = set(calibration.get("settings", ()))
    if not settings & {"hardware.cores", "hardware.memory.line_bytes"}:
        return False
    here = OmegaConf.load(CONF / "hardware/compute/here.yaml")
    assert isinstance(here, DictConfig)
    return settings >= {f"hardware.compute.{key}" for key in _find_references(here)}


def warn_about_calibration(calibration: Mapping[str, Any]) -> str:
    """Return a warning if a calibration was disturbed, given its `describe_calibration`; else ""."""
    if not calibration.get("was_disturbed"):
        return ""
    fix = f"run `{typed('calibrate')}` on idle cores"
    return f"other programs disturbed the calibration, so its times may be far too long: {fix}"


def _was_disturbed() -> bool:
    return stored_calibration.value("measured.was_disturbed", False)


def open_calibration(progress: Progress) -> None:
    """Create a calibration unless there is a usable one. A named one is measured now, and a stored one later."""
    if stored_calibration.is_usable():
        return
    if stored_calibration.is_named():
        calibrate_once(progress)
    else:
        create_calibration(progress)


def prepare_calibration(needed: Set[str], progress: Progress) -> bool:
    """Complete the stored calibration for a run, and return whether its constants may have changed.

    Raises:
        UserError: if a calibration that must not change lacks a part.
    """
    lacking = needed - set(stored_calibration.value("measured.parts", parts.WITH_GLOO))
    if stored_calibration.is_fixed():
        if lacking:
            file = stored_calibration.path_in_use()
            fix = f"`{typed('calibrate')} --output FILE` makes a whole one"
            if not stored_calibration.is_named():
                fix = "all jobs of a sweep share one, so start a new sweep without resume="
            names = parts.list_parts(lacking)
            raise UserError(f"the calibration {file} lacks parts that this run needs ({names}): {fix}")
        return False
    gathered = _gathered.get()
    if gathered is not None:  # a sweep is being planned, and `share_calibration` measures for all its jobs at once
        gathered.update(needed)
        return False
    is_first = not os.environ.get(UPDATED)
    if not lacking and not (is_first and _was_disturbed()):
        return False
    update_calibration(needed, progress, may_replace=is_first)
    os.environ[UPDATED] = "1"
    return True


@contextmanager
def share_calibration(directory: Path) -> Iterator[Callable[[], None]]:
    """Give all jobs of the sweep in a folder one calibration and one time for each step, also after a resume.

    Yields:
        a function to call once the jobs are composed and the folder exists. It measures what they need together.
    """
    copy = directory.absolute() / COPY
    needed: set[str] = set()
    with ExitStack() as stack:

        def settle() -> None:
            _gathered.set(None)
            if needed:
                prepare_calibration(needed, Progress(Terminal()))
                stored_calibration.copy_with_layout(copy)
                stack.enter_context(stored_calibration.use_copy(copy))

        stack.enter_context(share_steps(directory))
        if copy.is_file():
            stack.enter_context(stored_calibration.use_copy(copy))
        stack.callback(_gathered.reset, _gathered.set(needed))  # until `settle`, the jobs only add their parts to it
        yield settle


def restore_calibration_(config: DictConfig) -> bool:
    """Give a resumed run the constants that it has recorded, in place of its references to the stored calibration.

    A run that moves to other hardware, another algorithm, transport or number of workers may need constants that it
    has not had, so it keeps its references.

    Returns:
        whether `config` has changed.
    """
    invocation = Invocation.current()
    if stored_calibration.is_named() or not is_calibrated(config.hardware):
        return False
    try:
        manifest = Record(invocation.directory).manifest()
        recorded = manifest["config"]["hardware"]
        layout = [*manifest["tags"][:2], recorded["num_workers"]]  # the first tags name the algorithm and the hardware
    except UserError, KeyError:  # no run has begun there
        return False
    if layout != [invocation.choices["algorithm"], invocation.choices["hardware"], config.hardware.num_workers]:
        return False
    transport = _look_up(recorded, TRANSPORT) or "gloo"  # runs from before this setting have used gloo
    if config.hardware.get("transport", "auto") not in ("auto", transport):
        return False
    with open_dict(config):
        for key in _find_references(config.hardware):
            value = transport if key == TRANSPORT else _look_up(recorded, key)
            if value is not None:
                OmegaConf.update(config.hardware, key, value, merge=False)
    return True


def describe_calibration(hardware: DictConfig) -> dict[str, Any]:
    """Return the manifest's entry that identifies the calibration in use, and names the settings that it gives."""
    content = stored_calibration.path_in_use().read_text(encoding="utf-8")
    values = [line.partition("#")[0].rstrip() for line in content.partition("\nmeasured:")[0].splitlines()]
    entry = {"id": digest(values)[:6], "settings": [f"hardware.{key}" for key in _find_references(hardware)]}
    return entry | ({"was_disturbed": True} if _was_disturbed() else {})


def _find_references(hardware: DictConfig) -> list[str]:
    """Return the dotted keys of the settings of hardware whose values come from the calibration."""

    def walk(node: Any, key: str) -> Iterator[str]:
        if isinstance(node, dict):
            for name, value in node.items():
                yield from walk(value, f"{key}.{name}" if key else str(name))
        elif REFERENCE in str(node):
            yield key

    return list(walk(OmegaConf.to_container(hardware, resolve=False), ""))


def _look_up(settings: Mapping[str, Any], key: str) -> Any:
    """Return a recorded setting, or None. JSON has turned the keys that are sizes into text."""
    node: Any = settings
    for name in key.split("."):
        node = node.get(name) if isinstance(node, Mapping) else None
    if isinstance(node, Mapping):
        return {int(name) if name.isdigit() else name: value for name, value in node.items()}
    return node
