"""Writes this machine's hardware YAML files, with every constant and how it was measured, and reads them again."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from omegaconf import OmegaConf

from harness.calibration import parts
from harness.calibration.constant import MeasuredConstant
from harness.errors import UserError
from harness.records.stored_calibration import SHARED, VARIABLE, is_named

MEMORY = {  # fields of SharedMemory and their comments, in the order of the file; empty if its `how` is enough
    "sockets": "",
    "cores_per_socket": "",
    "line_bytes": "bytes of a cache line",
    "cache_bytes": "bytes of a core's own cache",
    "shared_cache_bytes": "bytes of the cache that the cores of a socket share",
    "same_socket_s": "s to fetch a line from the cache of another core of the socket",
    "cross_socket_s": "s to fetch a line from a cache of another socket",
    "shared_cache_s": "s to fetch a line from the cache that the cores of a socket share",
    "local_memory_s": "s to fetch a line from the memory of the core's own socket",
    "remote_memory_s": "s to fetch a line from another socket's memory",
    "outstanding_misses": "cache misses that a core has in flight at once",
    "outstanding_clashes": "concurrent misses on lines that another core took between a read and its write",
    "outstanding_atomics": "concurrent misses of atomic operations on lines that another core took",
    "migrates": "whether a read of a line that another core wrote also gives the right to write it",
    "atomic_s": "s of an atomic operation on a line in the core's own cache",
    "lock_s": "s that an uncontended lock adds to an update",
    "spin_s": "s for which a worker polls a spin lock without pause",
    "yield_s": "s between its polls after that",
    "wake_s": "s to wake a thread that sleeps on a mutex",
    "sleep_s": "s from then until the woken thread runs",
    "doze_s": "s from finding a mutex held until the thread sleeps",
    "futex_s": "s of a system call for a mutex on which no thread sleeps yet",
    "local_bytes_per_s": "bytes/s that a core reads from its own socket's memory",
    "remote_bytes_per_s": "bytes/s that a core reads from another socket's memory",
    "sequential_rows": "cost of a nonzero when rows are read sequentially, relative to random order",
    "threads_per_core": "hardware threads of a core",
    "siblings_throughput": "throughput of a core with two busy hardware threads, relative to one",
}
CORE = {  # fields of Roofline
    "memory_bytes_per_s": "bytes/s",
    "operator_overhead_s": "s of one eager torch operator",
    "nonzero_s": "s per nonzero of the sparse kernel",
}
MACHINE = {  # fields of Simulated itself
    "cores": "",
    "start_s": "s until a worker begins its set-up",
    "meeting_s": "s from the arrival of the last worker at a barrier until all continue",
}
UNITS = {  # the comment for each constant that `hardware=sim_here` needs
    **MEMORY,
    **CORE,
    **MACHINE,
    "backward_overhead_s": "s that an operator of a backward pass takes beyond operator_overhead_s",
    "batch_overhead_s": "s that a batch takes on top of its operators",
    "backward_start_s": "s that a backward pass takes on top of its operators",
    "warm_up_s": "s that a worker's first backward pass takes beyond later ones",
    "view_s": "s to make a view of a tensor",
    "phase_s": "s that a phase of FSDP and the like takes on top of its operators",
    "host_bytes_per_s": "bytes/s of all cores together",
    "latency_s": "s from worker to worker",
    "bandwidth_bytes_per_s": "bytes/s of a worker, in each direction",
    "inside_latency_s": "s between two workers of one host",
    "inside_bandwidth_bytes_per_s": "bytes/s between two workers of one host",
    "call_s": "s in which a rank's core begins a collective, a send or a receive",
    "skew": "fraction of its compute time for which a rank waits at the next collective, as cores differ in speed",
    "after_computing_s": "extra s of a collective or send/recv on a rank that has computed since its last one",
    "slice_s": "time slice: longest time in s that a worker's background activity waits for the core",
    "core_share": "fraction of a collective's time for which it needs the cores of its ranks",
    "message_share": "fraction of a message's time for which it needs the cores of its ranks",
}
# These groups are part of their constants' names. `SHARED` holds the network and protocol of shared-memory transport.
_GROUPS_IN_NAMES = ("network", "protocol", SHARED)


@dataclass(frozen=True)
class Stored:
    """The content of a calibration's file.

    Args:
        parts: the parts that were measured. The constants of the others are placeholders.
        was_disturbed: whether other programs used the cores during a measurement.
    """

    constants: Sequence[MeasuredConstant]
    parts: frozenset[str]
    was_disturbed: bool = False


def write(folder: Path, name: str, machine: str, found: Sequence[MeasuredConstant]) -> list[Path]:
    """Write hardware/memory/<name>.yaml and hardware/compute/<name>.yaml into a folder for --config-dir.

    Args:
        machine: the name of the machine, and the date, for a comment.

    Raises:
        UserError: if the files cannot be written.
    """
    by_name = {constant.name: constant for constant in found}
    memory = [
        f"# Sockets, caches and locks of {machine}",
        "_target_: hardware.simulated.shared_memory.memory.SharedMemory",
        *(_format_line(by_name[key], unit) for key, unit in MEMORY.items()),
        "pin_policy: spread  # workers round robin over the sockets; fill: all cores of one socket before the next's; "
        "siblings: both hardware threads of one core before the next",
        "memory_policy: interleave  # default NUMA policy of tensors: first_touch, interleave or bind:<socket>",
    ]
    flops = {dtype: by_name[f"flops_per_s.{dtype}"] for dtype in ("float32", "float64")}
    as_float32 = MeasuredConstant("", flops["float32"].value, "assumed: as float32")
    core = [
        f"# One core of {machine}",
        "_target_: hardware.simulated.costs.compute.Roofline",
        "jitter: none  # random factor of every charge: none, exponential or lognormal(<sigma>), of mean 1",
        "streams: false  # a CPU, which computes or waits",
        "flops_per_s:  # by dtype, flop/s",
        *(f"  {_format_line(as_float32, 'flop/s', dtype)}" for dtype in ("float16", "bfloat16")),
        *(f"  {_format_line(constant, 'flop/s', dtype)}" for dtype, constant in flops.items()),
        *(_format_line(by_name[key], unit) for key, unit in CORE.items()),
        "matmul_precision: null  # a name above, at whose rate all matmuls run, whatever their dtype",
        "kernel_latency_s: 0.0  # s; a CPU has no device to start a kernel on",
        "backward_overhead_s: 0.0  # s; none beyond operator_overhead_s",
        "attention_efficiency: 1.0  # assumed: as matmuls",
    ]
    groups = {"memory": memory, "compute": core}
    return [write_lines(folder / "hardware" / group / f"{name}.yaml", lines) for group, lines in groups.items()]


def write_all(path: Path, machine: str, found: Sequence[MeasuredConstant], more: Sequence[str] = ()) -> None:
    """Write the constants of a machine, by group, as `harness.records.stored_calibration` reads them.

    Args:
        machine: the name of the machine, and the date, for a comment.
        more: lines to append.

    Raises:
        UserError: if the file cannot be written; an existing file is then unchanged.
    """
    lines = [f"# Everything that decides how long a run takes on {machine}", *_indent_lines(_nest_lines(found))]
    partial = write_lines(path.with_suffix(".partial"), [*lines, *more], VARIABLE)
    partial.replace(path)


def format_group(group: str, constants: Sequence[MeasuredConstant]) -> list[str]:
    """Return the indented YAML of those constants that belong to a group, such as "network"."""
    return [f"  {line}" for line in _indent_lines(_nest_lines(constants)[group])]


def _nest_lines(constants: Sequence[MeasuredConstant]) -> dict[str, Any]:
    """Return the constants' YAML lines, nested by their full names: {"memory": {"lock_s": "lock_s: ..."}, ...}."""
    groups: dict[str, Any] = {}
    for constant in constants:
        *parents, key = full_name(constant.name).split(".")
        node = groups
        for parent in parents:
            node = node.setdefault(parent, {})
        node[key] = _format_line(constant, _find_unit(full_name(constant.name)), key)
    return groups


def _indent_lines(node: Mapping[str, Any]) -> Iterator[str]:
    """Yield the YAML of nested mappings, whose leaves are whole lines."""
    for key, child in node.items():
        if isinstance(child, str):
            yield child
        else:
            yield f"{key}:"
            yield from (f"  {line}" for line in _indent_lines(child))


def _find_unit(key: str) -> str:
    """Return the unit of a full name such as "network.latency_s" or "shared_memory.network.latency_s", or ""."""
    _group, _, name = key.removeprefix(f"{SHARED}.").partition(".")
    return UNITS.get(name, "")


def write_stored(path: Path, machine: str, stored: Stored) -> None:
    """Write a calibration as `write_all` does, with its parts and whether it was disturbed."""
    parts_line = f"  parts: [{parts.list_parts(stored.parts)}]"
    disturbed_line = f"  was_disturbed: {_format_value(stored.was_disturbed)}  # whether other programs used the cores"
    write_all(path, machine, stored.constants, ["measured:", parts_line, disturbed_line])


def read_stored(path: Path) -> Stored:
    """Read a calibration with its comments. A file that lists no parts counts as having `parts.WITH_GLOO`."""
    groups = cast(dict[str, Any], OmegaConf.to_container(OmegaConf.load(path)))
    measured = groups.pop("measured", {})
    comments = dict(_read_comments(path))
    constants = []
    for key, value in _flatten(groups):
        group, _, name = key.partition(".")
        how_measured = comments.get(key, "").removeprefix(f"{_find_unit(key)}; ")  # a comment is "<unit>; <how>"
        name_includes_group = group in _GROUPS_IN_NAMES
        constants.append(MeasuredConstant(key if name_includes_group else name, value, how_measured))
    measured_parts = frozenset(measured.get("parts", parts.WITH_GLOO))
    return Stored(constants, measured_parts, measured.get("was_disturbed", False))


def _flatten(node: Mapping[Any, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in node.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value


def _read_comments(path: Path) -> Iterator[tuple[str, str]]:
    """Yield the dotted key and the comment of each line of a file that `write_all` has written."""
    keys: list[str] = []
    for line in path.read_text().splitlines():
        setting, _, comment = line.partition("  # ")
        depth = (len(line) - len(line.lstrip())) // 2
        keys[depth:] = [setting.partition(":")[0].strip()]  # keep the parents' keys, and replace all deeper ones
        yield ".".join(keys), comment


def full_name(name: str) -> str:
    """Return the name of a constant with its group.

    >>> full_name("lock_s"), full_name("flops_per_s.float32"), full_name("network.latency_s")
    ('memory.lock_s', 'compute.flops_per_s.float32', 'network.latency_s')
    """
    if name.startswith(tuple(f"{group}." for group in _GROUPS_IN_NAMES)):
        return name
    if name in MACHINE:
        return f"machine.{name}"
    return f"{'memory' if name in MEMORY else 'compute'}.{name}"


def check_folder(folder: Path, field: str = "--output") -> None:
    """Raise `UserError` if a folder cannot be written to. The message names the folder and its option, `field`."""
    write_lines(folder / ".probe", [], field).unlink()


def check_stored_path(path: Path) -> None:
    """Refuse a place at which the calibration of `hardware=sim_here` cannot be written.

    Raises:
        UserError: if the path is a folder or is not writable. The fix depends on whether the user has named it.
    """
    if path.is_dir():
        raise UserError(f"{VARIABLE}={path} is a folder: name a file, such as {path / 'calibration.yaml'}")
    try:
        check_folder(path.parent)
    except UserError:
        if is_named():
            raise UserError(f"{VARIABLE}={path} cannot be written: name a file in a writable folder") from None
        raise UserError(f"the cache {path.parent} cannot be written: set XDG_CACHE_HOME to a writable folder") from None


def _format_line(constant: MeasuredConstant, unit: str, name: str = "") -> str:
    comment = f"{unit}; {constant.how}" if unit else constant.how
    return f"{name or constant.name}: {_format_value(constant.value)}  # {comment}{_describe_quality(constant)}"


def _describe_quality(constant: MeasuredConstant) -> str:
    """Return the spread of a constant's repetitions, and the error of its fit, in words."""
    spread = "" if constant.spread is None else f"; half of the repetitions within {100 * constant.spread:.0f} %"
    return spread + ("" if constant.misfit is None else f"; usually off by {100 * constant.misfit:.0f} %")


def _format_value(value: float | bool) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, int) else f"{value:.3e}"


def write_lines(path: Path, lines: Sequence[str], field: str = "--output") -> Path:
    """Write a file, and return its path. An error names the option `field`."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("\n".join(lines) + "\n")
    except OSError as error:
        raise UserError(f"{field} {path}: cannot be written ({error.strerror}): name another folder") from None
    return path
