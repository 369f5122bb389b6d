"""The command to try after a parallel run was slower than its baseline.

The command changes the settings behind the largest cause. If no such setting is known, it trains sequentially, which
was measured to be faster.
"""

import json
import re
import shlex
from collections.abc import Sequence
from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from typing import Any, Literal

from algorithms.hogwild import Hogwild
from algorithms.local_sgd import LocalSGD
from harness.errors import UserError
from harness.runner.baseline import FOUND, sequential
from harness.runner.loader_check import more_loaders, why_no_loaders
from harness.runner.setup import Setup, changed
from harness.settings.arguments import of_hydra
from harness.settings.build import class_path
from harness.settings.folders import shown
from harness.settings.options import option_files, with_parts
from harness.terminal.commands import typed

Kind = Literal[
    "contention", "communication", "waiting", "data", "epochs", "overhead", "disturbance", "oversubscription"
]

REPLICAS = 2  # the most replicas to suggest, since the summed changes of more can overshoot
MERGED = 6  # how many parameters a replica can merge per sample at little cost
FAULTS = ("stragglers", "slowdowns", "deaths")  # the settings of simulated hardware that name ranks
EARLIER_RUN = ("replay", "resume(?!=auto)", r"checkpoint\.resume_from")  # patterns of settings that name one run
REPLICATED = ("algorithms.all_reduce.AllReduce", "algorithms.ddp.DDP")
SHARDED = ("algorithms.fsdp", "algorithms.zero1")


def remedy(kind: Kind, setup: Setup, reached: bool, is_faster_alone: bool) -> list[str]:
    """Return the overrides that address a cause of slowness; [] if nothing is known to be faster.

    Args:
        reached: False if the run missed a target that its baseline reached, which more throughput cannot fix.
        is_faster_alone: whether the same algorithm was faster with one worker.
    """
    if kind == "disturbance":
        return []
    return (reached and _in_parallel(kind, setup)) or _sequentially(setup, is_faster_alone)


def overrides(before: Sequence[str], settings: Sequence[str]) -> list[str]:
    """Return a run's overrides with new settings. A new algorithm drops the settings of the old one.

    The result starts a new run, so it lacks what only replays or resumes the earlier one.

    >>> overrides(["algorithm=fsdp", "+algorithm.prefetch=1", "seed=1", "replay=runs/a"], ["algorithm=ddp"])
    ['seed=1', 'algorithm=ddp']
    """
    keys = "|".join([*EARLIER_RUN, *(re.escape(each.partition("=")[0]) for each in settings)])
    return [*(each for each in before if not of_hydra(each) and not re.match(rf"[+~]*({keys})\b", each)), *settings]


def command(setup: Setup, settings: Sequence[str]) -> str:
    """Return the command line of this run with new settings, quoted for a shell."""
    folders = [shown(Path(each)) for each in setup.invocation.config_dirs]
    arguments = [*(f"--config-dir={each}" for each in folders), *overrides(setup.invocation.overrides, settings)]
    program = "the same launcher with" if setup.choices["hardware"] == "torchrun" else typed("run")
    return f"{program} {shlex.join(arguments)}"


def _sequentially(setup: Setup, is_faster_alone: bool) -> list[str]:
    """Return the overrides that repeat the baseline, or else the run with one worker if that was faster."""
    one_worker = _one_worker(setup)
    is_usual = setup.settings.baseline in FOUND and setup.algorithm.compared_with == "sgd"
    if one_worker and is_usual and (sgd := _switched(sequential(setup), "sgd")):
        return sgd + one_worker + (["data=partitioned"] if setup.data.servers() else [])
    return one_worker if is_faster_alone else []


def _one_worker(setup: Setup) -> list[str]:
    """Return the overrides for one worker, without the faults of other ranks; [] if the hardware refuses them."""
    faults: dict[str, Any] = {
        name: {} for name in FAULTS if min(getattr(setup.hardware.known_settings, name), default=0) > 0
    }
    try:
        replace(setup.hardware, num_workers=1, **faults).check()
    except UserError:
        return []
    # Hydra merges mappings, so one must be deleted before it can be emptied.
    emptied = [each for name in faults for each in (f"~hardware.{name}", f"hardware.{name}={{}}")]
    return ["hardware.num_workers=1", *emptied]


def _in_parallel(kind: Kind, setup: Setup) -> list[str]:
    """Return overrides that raise the throughput of several workers.

    No override is known for a run that needs more epochs: linear scaling helps `digits_mlp`, but makes `cnn` miss its
    target.
    """
    algorithm, path = setup.algorithm, class_path(setup.algorithm)
    if kind == "data":
        return [] if why_no_loaders(setup) else [more_loaders(setup)]
    if isinstance(algorithm, Hogwild):
        return _replicas(setup, algorithm) if kind in ("contention", "waiting") else []
    if sequential(setup).algorithm.batch_size != algorithm.batch_size:  # the baseline is a native kernel
        return []
    if kind == "communication" and path in REPLICATED and not algorithm.known_settings.linear_scaling:
        return _switched(setup, "local_sgd")
    if kind == "communication" and type(algorithm) is LocalSGD:
        return _with(setup, period=2 * algorithm.period)
    if kind == "communication" and path.startswith(SHARDED):
        return _switched(setup, "all_reduce")
    if kind == "overhead" and algorithm.known_settings.micro_batches > setup.num_workers:
        return _with(setup, micro_batches=setup.num_workers)
    return []


def _replicas(setup: Setup, algorithm: Hogwild) -> list[str]:
    """Return overrides for replicas; [] for a small model, whose replicas converge between merges and overshoot."""
    kernel = setup.problem.kernel
    parameters = kernel.num_coordinates * kernel.block if kernel and algorithm.releases_gil(setup.problem) else 0
    if parameters < algorithm.merge_every:
        return []
    merge_every = max(algorithm.merge_every, parameters // MERGED)
    found = _with(setup, sharing="replica_per_worker", locking="none", merge_every=merge_every)
    return found and found + ([f"hardware.num_workers={REPLICAS}"] if setup.num_workers > REPLICAS else [])


def _with(setup: Setup, **settings: Any) -> list[str]:
    """Return overrides for these algorithm settings; [] if it lacks them, has them already or refuses them."""
    if not settings.keys() <= {field.name for field in fields(setup.algorithm)}:
        return []
    try:
        replace(setup, algorithm=replace(setup.algorithm, **settings)).preflight  # noqa: B018 - raises a refusal
    except UserError:
        return []
    return [_override(key, value) for key, value in settings.items() if getattr(setup.algorithm, key) != value]


def _switched(setup: Setup, option: str) -> list[str]:
    """Return the overrides for another algorithm with the same learning rate, optimizer and so on."""
    if setup.invocation.choices.get("experiment"):  # an experiment may set fields that the other algorithm lacks
        return []
    (file,) = (each for each in option_files(setup.invocation.sources, "algorithm") if each.stem == option)
    known, found = with_parts(file, "algorithm").keys(), [f"algorithm={option}"]
    for key, value in changed(replace(setup, choices=setup.choices | {"algorithm": option})).items():
        if key.partition(".")[0] in known:
            is_group = is_dataclass(getattr(setup.algorithm, key, None))
            found.append(f"algorithm/{key}={value}" if is_group else _override(key, value))
    return found


def _override(key: str, value: Any) -> str:
    is_word = isinstance(value, str) and value.isidentifier()
    return f"algorithm.{key}={value if is_word else json.dumps(value, separators=(',', ':'))}"
