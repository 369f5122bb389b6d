"""The identity of a run and the machine that it ran on: everything needed to find and to repeat it."""

import os
import platform
import re
import secrets
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

from harness.data_files.stamps import joined, status_stamp
from harness.environment.limits import cpu_quota, memory_limit
from harness.environment.system import allowed_cpus, processor
from harness.environment.working_directory import project_folder
from harness.records.canonical import digest
from harness.records.migrations import formats
from twinclock_imports import VERSION

PACKAGES = ("twinclock", "torch", "numpy", "numba", "simpy", "wandb", "transformers", "peft")
LABEL = "run_label"  # the key of `RunInfo.label` in a manifest, and in the config on W&B


@dataclass(frozen=True)
class RunInfo:
    """The identity of a run.

    Args:
        id: a unique id, which names the run in the index and in W&B.
        name: a readable name, such as `sim-hogwild(locking=atomic)-numa2-w4-s0`.
        kind: "real" or "simulated".
        clock_kind: "wall" or "virtual".
        pair_id: equal for a simulated run and its real twin.
        problem_id: equal for runs that can be compared: the same problem, data, order of samples and seed.
        group: the sweep that the run belongs to, or None.
        tags: tags by which runs can be filtered.
        config: the composed configuration, in plain types.
        varied: the settings that the run's sweep varies, with this run's values, such as {"algorithm": "ddp",
            "hardware.network.latency_s": 0.01}.
        changes: descriptions of the settings that were changed when the run was resumed.
        mixes_clocks: whether one part of the run was real and another simulated, so that it has no run time.
        calibration: the `id` of the calibration that the hardware uses, and the `settings` that come from it.
        suited: the settings whose defaults were replaced, because they do not suit the chosen options.
        working_git: the `commit` and the `remote` of the repository in which the user works; empty outside of one.
        folder: the run's folder, for its tracker; None if the run writes no files.
        defaults: the defaults in the classes of the run's components, by place, such as "algorithm.optimizer".
        num_hosts: the number of hosts on which a launcher has started the run's ranks; None for other hardware.
    """

    id: str
    name: str
    kind: str
    clock_kind: str
    num_workers: int
    seed: int
    pair_id: str
    problem_id: str
    group: str | None
    tags: Sequence[str]
    config: dict[str, Any]
    varied: Mapping[str, Any] = field(default_factory=dict)
    changes: Sequence[str] = ()
    mixes_clocks: bool = False
    calibration: Mapping[str, Any] = field(default_factory=dict)
    suited: Sequence[str] = ()
    working_git: Mapping[str, str] = field(default_factory=lambda: find_working_git())
    folder: Path | None = None
    defaults: Mapping[str, Any] = field(default_factory=dict)
    num_hosts: int | None = None

    @property
    def label(self) -> str:
        """The name without the seed and with the clock last, such as `hogwild-numa2-w4-sim`. All seeds share it."""
        clock, _, rest = self.name.removesuffix(f"-s{self.seed}").partition("-")
        return f"{rest}-{clock}"

    def stamp(self, tags: Sequence[str]) -> dict[str, Any]:
        """Return the entries of a summary that identify the run, with `tags` as `run/tags`."""
        entries = {"run/id": self.id, "run/name": self.name, "run/kind": self.kind}
        entries |= {"run/changes": "; ".join(self.changes)} if self.changes else {}
        return entries | {"run/tags": list(tags), "time/clock": self.clock_kind}


def new_run_id() -> str:
    """Return ten random hexadecimal digits from the operating system: seeds repeat, run ids must not.

    The first digit is a letter other than e, since Hydra would read `baseline=8805666e00` as a number.
    """
    return secrets.choice("abcdf") + secrets.token_hex(5)[1:]


def run_name(
    kind: str,
    algorithm: str,
    hardware: str,
    num_workers: int,
    seed: int,
    settings: Mapping[str, Any] | None = None,
    hardware_settings: Mapping[str, Any] | None = None,
    more: Sequence[str] = (),
) -> str:
    """Return the name of a run. Twins differ only in the first word.

    Args:
        kind: "real" or "simulated".
        algorithm: the name of the algorithm's YAML file.
        hardware: the name of the hardware's YAML file.
        settings: the algorithm's settings that differ from its YAML file.
        hardware_settings: the hardware's settings that a sweep varies.
        more: other options and settings that a sweep varies, such as the problem.

    >>> run_name("simulated", "hogwild", "sim_numa2", num_workers=4, seed=0)
    'sim-hogwild-numa2-w4-s0'
    >>> run_name("real", "hogwild", "numa2", num_workers=2, seed=0, settings={"locking": "atomic", "batch_size": 9})
    'real-hogwild(locking=atomic,batch_size=9)-numa2-w2-s0'
    """
    clock = "sim" if kind == "simulated" else kind
    algorithm = _append_settings(algorithm, settings)
    hardware = _append_settings(hardware.removeprefix("sim_"), hardware_settings)
    return "-".join([clock, algorithm, hardware, *more, f"w{num_workers}", f"s{seed}"])


def _append_settings(option: str, settings: Mapping[str, Any] | None) -> str:
    written = []
    for key, value in (settings or {}).items():
        written.append(f"{key}={value:g}" if isinstance(value, float) else f"{key}={value}")
    return f"{option}({','.join(written)})" if written else option


def pair_id(algorithm: Any, problem: Any, data: Any, num_workers: int, seed: int) -> str:
    """Return the id that a simulated run shares with its real twin: a hash of resolved settings, without hardware."""
    return digest({"algorithm": algorithm, "problem": problem, "data": data, "num_workers": num_workers, "seed": seed})


def manifest(info: RunInfo, notices: Sequence[str]) -> dict[str, Any]:
    """Return the content of `manifest.json`. Each notice says how the run differs from what the user asked for."""
    return {
        formats.KEY: formats.MANIFEST_FORMAT,
        "id": info.id,
        "name": info.name,
        LABEL: info.label,
        "kind": info.kind,
        "clock": info.clock_kind,
        "num_workers": info.num_workers,
        "seed": info.seed,
        "pair_id": info.pair_id,
        "problem_id": info.problem_id,
        "group": info.group,
        "tags": list(info.tags),
        "created": datetime.now(UTC).isoformat(timespec="seconds"),
        "notices": list(notices),
        "host": host(),
        "versions": versions(),
        **git_state(Path(__file__)),
        **({"working_git": dict(info.working_git)} if info.working_git else {}),
        **({"calibration": dict(info.calibration)} if info.calibration else {}),
        "config": info.config,
        **({"defaults": dict(info.defaults)} if info.defaults else {}),
        "varied": dict(info.varied),
        **({"suited": list(info.suited)} if info.suited else {}),
        **({"num_hosts": info.num_hosts} if info.num_hosts else {}),
    }


def versions() -> dict[str, str]:
    """Return the versions of Python and of the installed packages that decide a result."""
    return dict(_read_versions(folder_stamps(sys.path)))


@lru_cache(1)
def _read_versions(stamps: str) -> dict[str, str]:
    """Read the versions. The cache is keyed by the folders' time stamps, which installing a package changes."""
    by_package = {"python": platform.python_version()}
    for package in PACKAGES:
        try:
            by_package[package] = VERSION if package == "twinclock" else version(package)
        except PackageNotFoundError:
            continue
    return by_package


def folder_stamps(folders: Sequence[str]) -> str:
    """Return a stamp that changes when an entry is added to one of these folders, or removed from it."""
    existing = [folder for folder in map(os.path.abspath, folders) if os.path.exists(folder)]
    return joined(f"{folder} {status_stamp(os.stat(folder))}" for folder in existing)


def host() -> dict[str, Any]:
    """Return this host's name, processor, total and usable cores, and its NUMA nodes and limits if it has any."""
    description = {
        "name": platform.node(),
        "cpu": processor(),
        "cores": os.cpu_count(),
        "cores_usable": len(allowed_cpus()),
    }
    if nodes := len(list(Path("/sys/devices/system/node").glob("node[0-9]*"))):
        description["numa_nodes"] = nodes
    limits = {"cpu_quota": cpu_quota(), "memory_limit_bytes": memory_limit()}
    return description | {key: value for key, value in limits.items() if value is not None}


def git_state(file: Path) -> dict[str, Any]:
    """Return commit and dirty flag of the repository that tracks `file`, under the key "git"; empty if none does."""
    # An installed package may lie inside another project's repository, which does not track it.
    if _run_git(file.parent, "ls-files", "--error-unmatch", file.name) is None:
        return {}
    commit = _run_git(file.parent, "rev-parse", "HEAD")
    changes = _run_git(file.parent, "status", "--porcelain")
    return {} if commit is None else {"git": {"commit": commit, "dirty": bool(changes)}}


def find_working_git() -> dict[str, str]:
    """Return the `commit` and the `remote` of the working directory's repository. WANDB_DISABLE_GIT leaves them out."""
    is_disabled = os.environ.get("WANDB_DISABLE_GIT", "").lower() in ("1", "true", "t", "yes", "y", "on")
    return {} if is_disabled else dict(_read_working_git(project_folder()))


@lru_cache(1)
def _read_working_git(folder: Path) -> dict[str, str]:
    """Ask git once for all jobs of a sweep. The user name and the password in a remote's URL are left out."""
    commit = _run_git(folder, "rev-parse", "HEAD")
    if commit is None:
        return {}
    remote = _run_git(folder, "config", "--get", "remote.origin.url")
    return {"commit": commit} | ({"remote": re.sub(r"(?<=://).*@", "", remote)} if remote else {})


def _run_git(folder: Path, *arguments: str) -> str | None:
    command = ["git", "--no-optional-locks", "-C", str(folder), *arguments]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=30)
    except OSError, subprocess.SubprocessError:
        return None
    return done.stdout.strip()
