"""The program `nvidia-smi` of a simulated host. It runs as a file, and imports only Python's own modules."""

import argparse
import json
import os
import shlex
import struct
import sys
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

_HOST = "TWINCLOCK_SIMULATED_GPUS"  # the environment variable in which a rank describes its host, as JSON
_DRIVER = "580.00"  # the first driver of CUDA 13
_NOT_KNOWN = "[N/A]"
# Fields that begin with one of these may be queried, and have the value `_NOT_KNOWN`.
_SENSORS = ("utilization.", "temperature.", "power.", "clocks", "fan.", "pstate", "pci", "ecc.", "mig.", "serial")
_ALIASES = {"gpu_name": "name", "gpu_uuid": "uuid"}


def install(cache: Path, description: str) -> None:
    """Write a script that runs this file into `cache`, and put it on PATH. `description` is the host's, as JSON."""
    text = f'#!/bin/sh\nexec {shlex.join([sys.executable, "-I", "-S", __file__])} "$@"\n'
    program = cache / f"programs-{zlib.crc32(text.encode()):08x}" / "nvidia-smi"
    with suppress(OSError):  # scripts that do not call it need no folder that can be written
        if not program.exists() or program.read_bytes() != text.encode():
            program.parent.mkdir(parents=True, exist_ok=True)
            unfinished = program.with_suffix(f".{os.getpid()}")  # so that no other rank sees half a file
            unfinished.write_bytes(text.encode())
            unfinished.chmod(0o755)
            unfinished.rename(program)
    os.environ.update({"PATH": os.pathsep.join([str(program.parent), *os.get_exec_path()]), _HOST: description})


class _SmiParser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(2, f"nvidia-smi: {message}: simulated GPUs have the listing, -L, and --query-gpu with --format=csv\n")


def _describe_gpus(host: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the fields of each GPU. Its memory is in MiB, and what all ranks have reserved counts as used."""
    counters = Path(host["counters"]).read_bytes()  # from `offset` on, the used bytes of each GPU as an int64
    total = host["memory_bytes"] >> 20
    used = [used_bytes >> 20 for used_bytes in struct.unpack_from(f"{len(host['uuids'])}q", counters, host["offset"])]
    common = {"name": host["name"], "compute_cap": host["capability"], "driver_version": _DRIVER, "count": len(used)}
    return [
        {"index": index, "uuid": f"GPU-{uuid}", "memory.total": total, "memory.used": taken, **common}
        | {"memory.free": total - taken, "memory.reserved": 0}
        for index, (uuid, taken) in enumerate(zip(host["uuids"], used, strict=True))
    ]


def _format_listing(gpus: list[dict[str, Any]], cuda: str) -> list[str]:
    head = f"NVIDIA-SMI {_DRIVER} (simulated by Twinclock)    Driver Version: {_DRIVER}    CUDA Version: {cuda}"
    rows = [("GPU", "Name", "Memory-Usage")]
    rows += [(gpu["index"], gpu["name"], f"{gpu['memory.used']}MiB / {gpu['memory.total']}MiB") for gpu in gpus]
    lines = [f"{index:>3}  {name:<{len(head) - 30}}{memory:>25}" for index, name, memory in rows]
    rule = f"+{'-' * (len(head) + 2)}+"
    return [rule, f"| {head} |", rule, *(f"| {line} |" for line in lines), rule]


def _format_csv(gpus: list[dict[str, Any]], fields: list[str], style: list[str]) -> list[str]:
    def format_cell(gpu: dict[str, Any], field: str) -> str:
        unit = " MiB" if field.startswith("memory.") and "nounits" not in style else ""
        return f"{gpu.get(field, _NOT_KNOWN)}{unit}"

    header = ", ".join(f"{field} [MiB]" if field.startswith("memory.") else field for field in fields)
    rows = [", ".join(format_cell(gpu, field) for field in fields) for gpu in gpus]
    return rows if "noheader" in style else [header, *rows]


def main() -> None:
    """Print what the arguments ask for."""
    parser = _SmiParser("nvidia-smi")
    host = json.loads(os.environ[_HOST])
    parser.add_argument("-L", "--list-gpus", action="store_true")
    parser.add_argument("-i", "--id")
    parser.add_argument("--query-gpu")
    parser.add_argument("--format", default="csv")
    options = parser.parse_args()
    gpus = _describe_gpus(host)
    if options.id is not None:
        gpus = [gpu for gpu in gpus if {str(gpu["index"]), gpu["uuid"]} & set(options.id.split(","))]
    if not gpus:
        print("No devices were found")
        sys.exit(6)
    if options.list_gpus:
        lines = [f"GPU {gpu['index']}: {gpu['name']} (UUID: {gpu['uuid']})" for gpu in gpus]
    elif options.query_gpu:
        fields = [_ALIASES.get(field, field) for field in options.query_gpu.replace(" ", "").split(",")]
        for field in fields:
            if field not in gpus[0] and not field.startswith(_SENSORS):
                parser.exit(2, f'Field "{field}" is not simulated: ask for {", ".join(gpus[0])}\n')
        lines = _format_csv(gpus, fields, options.format.replace(" ", "").split(","))
    else:
        lines = _format_listing(gpus, host["cuda"])
    print("\n".join(lines))


if __name__ == "__main__":
    main()
