"""Limits the vector instructions that torch uses in workers, so that parallelism within a core can be an experiment.

ATen's own kernels, MKL (matrix products) and oneDNN choose instructions by the processor when they first compute,
unless environment variables limit them. Worker processes get these variables. Native kernels are not affected: numba
compiles them for all instructions of the processor.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import torch

from harness.environment.system import is_linux, require_linux
from harness.errors import WorkerFailed, require

LevelName = Literal["default", "avx2", "avx512"]


@dataclass(frozen=True)
class Level:
    """The meaning of one value of hardware.simd.

    Args:
        flags: the flags that /proc/cpuinfo must list.
        environment: the variables that limit ATen, MKL and oneDNN to this level.
    """

    flags: frozenset[str]
    environment: dict[str, str]


def _make_level(flags: str, aten: str, onednn: str, **mkl: str) -> Level:
    return Level(frozenset(flags.split()), {"ATEN_CPU_CAPABILITY": aten, "ONEDNN_MAX_CPU_ISA": onednn, **mkl})


LEVELS: dict[str, Level] = {
    # ATen calls the 128-bit instructions of every x86-64 "default". MKL_ENABLE_INSTRUCTIONS has an effect only on
    # Intel's processors.
    "default": _make_level("", "default", "SSE41", MKL_CBWR="COMPATIBLE"),
    "avx2": _make_level("avx2 fma", "avx2", "AVX2", MKL_ENABLE_INSTRUCTIONS="AVX2"),  # 256 bits
    "avx512": _make_level(
        "avx512f avx512bw avx512dq avx512vl", "avx512", "AVX512_CORE", MKL_ENABLE_INSTRUCTIONS="AVX512"
    ),
}


def supported(cpuinfo: Path = Path("/proc/cpuinfo")) -> list[str]:
    """Return the SIMD levels that this processor supports, the narrowest vectors first; [] without Linux."""
    if not is_linux():
        return []
    lines = (line.partition(":") for line in cpuinfo.read_text().splitlines())
    present = next((set(flags.split()) for name, _, flags in lines if name.strip() == "flags"), set())
    return [name for name, level in LEVELS.items() if level.flags <= present]


def check_level(level: str | None, cpuinfo: Path = Path("/proc/cpuinfo")) -> None:
    """Refuse, with a `UserError`, a SIMD level that this processor lacks. None means no limit."""
    if level is None:
        return
    require_linux(f"hardware.simd={level}", "use hardware.simd=null")
    levels = supported(cpuinfo)
    rule = f"must be null or a level that this processor has: {', '.join(levels)}"
    require(level in levels, "hardware.simd", rule, level)


def environment(level: str | None) -> dict[str, str]:
    """Return the environment variables that limit a worker process to a SIMD level."""
    return {} if level is None else LEVELS[level].environment


def confirm(level: str | None) -> None:
    """Verify, in a worker process, that torch uses the chosen instructions.

    Raises:
        WorkerFailed: if torch had chosen its instructions before the variables were set.
    """
    capability = torch.backends.cpu.get_cpu_capability().lower()
    if level is not None and capability != level:
        raise WorkerFailed(
            f"hardware.simd={level}: torch computes with {capability}, because a module that workers import has "
            "computed something as it was imported: move that into a function, or use hardware.simd=null"
        )
