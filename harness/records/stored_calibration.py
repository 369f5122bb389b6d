"""The calibration of this machine, which `hardware=sim_here` reads: a YAML file in the user's cache.

The file is named after the processor, the CPUs that this process may use and the version of torch, so that a change of
one of them needs a new calibration. The environment variable TWINCLOCK_CALIBRATION may name another file instead, such
as another machine's calibration. `harness/calibration/in_use.py` decides when the stored file changes.

Jobs with other cores may share the stored file, so the numbers of sockets and cores come from the current topology.
They are read from the file only if the user has named that file, or if it is a sweep's copy.
"""

import math
import os
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final, get_args

from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException
from yaml import YAMLError

from hardware.real.cores.topology import Topology, read_topology
from hardware.real.transport.choice import TransportSetting, find_default_transport
from harness.data_files import cache_folder
from harness.environment.core_speeds import find_slow_cpus
from harness.environment.limits import count_usable_cores, cpu_quota
from harness.environment.system import allowed_cpus, processor
from harness.errors import UserError, require
from harness.records.migrations.calibrations import migrate_calibration_
from harness.terminal.commands import typed

VARIABLE = "TWINCLOCK_CALIBRATION"
COPY_VARIABLE = "TWINCLOCK_CALIBRATION_COPY"  # the jobs of a sweep find its copy of the stored calibration here
FORMAT = 6  # the file format; increase it when a constant is added, or when workers have become faster
SHARED: Final = "shared_memory"  # the transport whose network and protocol have a group of their own in the file
REFERENCE = "${calibrated:"  # the prefix with which settings refer to the constants
ASSUMED = "assumed until a command needs it"  # the comment of a placeholder
LAYOUT = ("memory.sockets", "memory.cores_per_socket", "machine.cores")  # the keys of the fields of `MachineSizes`


def path() -> Path:
    """Return the path of this machine's calibration, whether or not it exists."""
    if VARIABLE in os.environ:
        return Path(os.environ[VARIABLE])
    return cache_folder.cache() / "calibrated" / _name_file(frozenset(allowed_cpus()))


def is_named() -> bool:
    """Return whether the user has named a calibration in place of the stored one."""
    return VARIABLE in os.environ


def is_fixed() -> bool:
    """Return whether the calibration in use must not change, because it is named or a sweep's copy."""
    return is_named() or COPY_VARIABLE in os.environ


def path_in_use() -> Path:
    """Return the file that constants are read from."""
    return path() if is_named() else Path(os.environ.get(COPY_VARIABLE) or path())


def is_usable() -> bool:
    """Return whether the calibration in use exists. An incomplete stored one does not count: it can be replaced."""
    file = path_in_use()
    if not file.is_file() or is_fixed():
        return file.is_file()
    try:
        content = _read(file, file.stat().st_mtime_ns)
    except UserError:
        return False
    return OmegaConf.select(content, "measured.was_disturbed") in (True, False)  # this is the last line of the file


def at(file: Path) -> AbstractContextManager[None]:
    """Use another file as this machine's calibration within this block."""
    return set_variable(VARIABLE, file)


def use_copy(file: Path) -> AbstractContextManager[None]:
    """Read the constants from a copy of the stored calibration within this block, also in child processes."""
    return set_variable(COPY_VARIABLE, file)


@contextmanager
def set_variable(variable: str, file: Path) -> Iterator[None]:
    """Name a file in an environment variable within this block."""
    before = os.environ.get(variable)
    os.environ[variable] = str(file)
    try:
        yield
    finally:
        del os.environ[variable]
        if before is not None:
            os.environ[variable] = before


def read_layout() -> dict[str, int]:
    """Return the numbers of sockets and cores that this process may use now, by their keys in a calibration."""
    layout = _read_cores(frozenset(allowed_cpus())).find_layout(count_usable_cores())
    return dict(zip(LAYOUT, layout, strict=True))


def copy_with_layout(copy: Path) -> None:
    """Copy the stored calibration, with the current numbers of sockets and cores."""
    text = path().read_text(encoding="utf-8")
    for key, count in read_layout().items():
        name = key.partition(".")[2]  # the file's line "  NAME: NUMBER" is replaced unless NUMBER is `count` already
        text = re.sub(rf"(?m)^(  {name}:) (?!{count}\b).*", rf"\1 {count}", text)
    copy.write_text(text, encoding="utf-8")


@cache
def _read_cores(allowed: frozenset[int]) -> Topology:
    return read_topology(allowed=allowed).choose_cores()


@cache  # cached, because this is the slowest part of looking up a constant
def _name_file(allowed: frozenset[int]) -> str:
    cpus = min(len(allowed), cpu_quota() or math.inf)
    slow = find_slow_cpus(allowed)
    details = f" {len(slow)} slow" if slow else ""  # a file that has timed slow cores too must not match
    nodes = {core.node: core.package for core in _read_cores(allowed).cores}  # the processor of each NUMA node
    if len(nodes) > 1:  # cores of one node cannot measure the times between sockets
        details += f" {len(nodes)} nodes {len(set(nodes.values()))} processors"
    machine = re.sub(r"[^\w.]+", "-", f"{processor()} {cpus:g} cpus{details} torch {version('torch')}").lower()
    return f"{machine}-{FORMAT}.yaml"


def value(name: str, default: Any = None) -> Any:
    """Return a constant, or a mapping of several, by its dotted name, such as "compute.operator_overhead_s".

    The constants of the network and the protocol are gloo's, unless the name begins with "shared_memory.". The name
    "transport.auto" gives the transport that `hardware.transport=auto` means with this calibration.

    Raises:
        UserError: if the constant is missing and has no default, or this machine has not been calibrated.
    """
    file = path_in_use()
    if not file.is_file():
        raise UserError(f"this machine is not calibrated ({file} is not there): run `{typed('calibrate')}`")
    content = _read(file, file.stat().st_mtime_ns)
    if name in LAYOUT and not is_fixed():
        return read_layout()[name]
    group, _, rest = name.partition(".")
    if group == "transport":
        return _choose_transport(rest, content)
    # Until a run has had shared memory measured, gloo's constants stand in. The file lists those without a prefix.
    uses_gloo = group == "gloo" or (group == SHARED and SHARED not in content)
    key = rest if uses_gloo else name
    constant = OmegaConf.select(content, key, default=default)
    if constant is None:
        raise UserError(f"{file} has no {name}: run `{typed('calibrate')}` to make it again")
    return constant


def _choose_transport(setting: str, content: DictConfig) -> str:
    """Return the transport that a setting means. "auto" is shared memory if its times are known or can be measured."""
    can_be_extended = "parts" in (content.get("measured") or ()) and not is_fixed()  # else it was measured as a whole
    can_be_measured = can_be_extended and find_default_transport() == SHARED
    automatic = SHARED if SHARED in content or can_be_measured else "gloo"
    rule = "must be auto, shared_memory or gloo"
    require(setting in get_args(TransportSetting), "hardware.transport", rule, setting)
    rule = f"must be auto or gloo, since the calibration {path_in_use()} has no times of shared memory"
    require(setting in ("auto", "gloo", automatic), "hardware.transport", rule, setting)
    return automatic if setting == "auto" else setting


@cache
def _read(file: Path, changed_ns: int) -> DictConfig:
    """Read a file; the result is cached until the file changes."""
    try:
        node = OmegaConf.load(file)
    except OmegaConfBaseException, YAMLError, UnicodeDecodeError:
        node = None
    if not isinstance(node, DictConfig):
        raise UserError(f"{file} is not a calibration: run `{typed('calibrate')}` to make one")
    migrate_calibration_(node, file.read_text(encoding="utf-8"))
    return node
