"""Writes the hardware files of a calibrated cluster, with all constants as plain numbers, and finds them again."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import yaml

from harness.calibration import files
from harness.calibration.constant import MeasuredConstant
from harness.errors import UserError, require
from harness.settings.folders import CONF

NETWORK = "hardware.simulated.network.ethernet.SharedCard"
# In collectives of 2 to 8 ranks, a host sent 300 to 410 bytes for each small transfer, besides the frames of its data.
ENVELOPE_BYTES = 400.0


def check_name(folder: Path, name: str) -> None:
    """Refuse a name or a folder with which the files could not be written or used, or would replace others."""
    require(name.isidentifier(), "--name", "must be a name of letters, digits and underscores", name)
    is_new = not any(path.exists() for path in _list_paths(CONF, name))
    require(is_new, "--name", "must not be that of built-in hardware", name)
    for path in _list_paths(folder, name):
        if path.exists():
            raise UserError(f"--name {name} would replace {path}: delete that file, or choose another name")
    files.check_folder(folder)


def write_cluster(
    folder: Path,
    name: str,
    origin: str,
    link_constants: Sequence[MeasuredConstant],
    host_constants: Sequence[MeasuredConstant],
) -> list[Path]:
    """Write the cluster's file and that of its cores, and return their paths.

    Args:
        origin: the processor, the hosts, the date and the error, for a comment.
    """
    texts = _format_cluster(name, origin, link_constants, host_constants), _format_core(origin, host_constants)
    return [files.write_lines(path, lines) for path, lines in zip(_list_paths(folder, name), texts, strict=True)]


def list_clusters(folders: Sequence[str]) -> list[str]:
    """Return the names of the calibrated clusters in the folders of --config-dir, in alphabetical order."""
    paths: list[Path] = []
    for folder in folders:
        paths += filter(Path.is_file, Path(folder).glob("hardware/*.yaml"))
    names = []
    for path in sorted(paths, key=lambda path: path.stem):
        with suppress(OSError, LookupError, TypeError, ValueError, yaml.YAMLError):  # it is another kind of file
            settings = yaml.safe_load(path.read_text(encoding="utf-8"))
            # Recognise a file of `_format_cluster` by its class of network, and by the file that it extends.
            if settings["network"]["_target_"] == NETWORK and "sim_ethernet" in settings["defaults"]:
                names.append(path.stem)
    return names


def _format_cluster(
    name: str, origin: str, link_constants: Sequence[MeasuredConstant], host_constants: Sequence[MeasuredConstant]
) -> list[str]:
    constants = [replace(constant, how="measured", misfit=None) for constant in link_constants]
    for constant in host_constants:
        if constant.name.startswith("network."):  # the network that one host has measured is the one inside a host
            inside_name = constant.name.replace(".", ".inside_")  # such as network.inside_latency_s
            constants.append(MeasuredConstant(inside_name, constant.value, "measured"))
    return [
        f"# Hosts with {origin}",
        "defaults:",
        "  - sim_ethernet",
        f"  - override compute: {name}",
        "  - _self_",
        "num_workers: 2",
        "network:",
        f"  _target_: {NETWORK}",
        "  devices_per_host: 1  # the workers of a host, which share its link",
        "  tcp_bytes_per_s: null  # the measured bandwidth already includes the costs of TCP",
        *files.format_group("network", constants),
        "protocol:",
        f"  envelope_bytes: {ENVELOPE_BYTES}  # further bytes on the wire for every transfer; assumed by the fit",
        *files.format_group("protocol", constants),
    ]


def _format_core(origin: str, host_constants: Sequence[MeasuredConstant]) -> list[str]:
    # The simulator would make the workers of all hosts share `host_bytes_per_s`, one host's memory bandwidth.
    core_constants = [constant for constant in host_constants if constant.name != "host_bytes_per_s"]
    rate = next(constant.value for constant in host_constants if constant.name == "flops_per_s.float32")
    for dtype in ("float16", "bfloat16"):
        core_constants.append(MeasuredConstant(f"flops_per_s.{dtype}", rate, "assumed: as float32"))
    head = [f"# One core of {origin}", "defaults:", "  - shared/roofline@_here_", "  - _self_"]
    return head + [line.removeprefix("  ") for line in files.format_group("compute", core_constants)]  # not indented


def _list_paths(folder: Path, name: str) -> list[Path]:
    return [folder / "hardware" / f"{name}.yaml", folder / "hardware" / "compute" / f"{name}.yaml"]
