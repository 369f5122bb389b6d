"""The command to try after a parallel run was slower than its baseline.

The command changes the settings behind the largest cause. If no setting is known to remove it, the command trains
sequentially, which was measured to be faster.

The other commands have not been run. They should beat this run, but not always its baseline. They take no larger steps
than the baseline has taken: local steps get its learning rate, and at most two replicas add up their changes.
"""

import json
import math
import re
import shlex
from collections.abc import Sequence
from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from typing import Any, Literal

from algorithms.hogwild import Hogwild
from algorithms.local_sgd import LocalSGD
from hardware.real.machine import RealMachine
from harness.errors import UserError
from harness.records.metrics import Summary
from harness.runner.advice.loading import suggest_more_loaders
from harness.runner.baselines.setups import FOUND, make_baseline
from harness.runner.checks.kernels import check_rows
from harness.runner.checks.loader import why_no_loaders
from harness.runner.identity import count_hosts, count_sockets, find_changed_settings
from harness.runner.setup import Setup
from harness.runner.shard_sizes import BY_SIZE, describe_unequal_shards, find_obstacle
from harness.sampling.policies import Partitioned, ShardedPerNode
from harness.settings.arguments import of_hydra
from harness.settings.build import class_path
from harness.settings.folders import shown
from harness.settings.options import option_files, with_parts
from harness.terminal.commands import name_launcher, typed
from twinclock_imports.users_modules import is_ours

Kind = Literal[
    "contention",
    "communication",
    "waiting",
    "data",
    "epochs",
    "overhead",
    "disturbance",
    "oversubscription",
    "exchange",
    "stragglers",
    "devices",
    "checkpoints",
    "faults",
]

REPLICAS = 2  # the most replicas to suggest, since the summed changes of more can overshoot
LOCAL_DATA = "data=sharded_per_node"
MERGED = 6  # how many parameters a replica can merge per sample at little cost
AVERAGES = 3  # the fewest averages that a suggested period leaves before the target
SHARDING_COST = 3.0  # sharding takes three collectives where replicas take one, so it explains no larger factor
MICRO_BATCH_S = 2e-3  # a suggested micro-batch computes at least this long, which hides the fixed cost of a pass
MICRO_BATCH_SAMPLES = 16  # and it has at least this many samples
FAULTS = ("stragglers", "slowdowns", "deaths")  # the settings of simulated hardware that name ranks
EARLIER_RUN = ("replay", "resume(?!=auto)", r"checkpoint\.resume_from")  # patterns of settings that name one run
REPLICATED = ("algorithms.all_reduce.AllReduce", "algorithms.ddp.DDP")
SHARDED = ("algorithms.fsdp", "algorithms.zero1")


def suggest_remedy(
    kind: Kind, setup: Setup, reached: bool, is_faster_alone: bool, cost: float = 1.0, run: Summary | None = None
) -> list[str]:
    """Return the overrides that address a cause of slowness; [] if nothing is known to be faster.

    Args:
        reached: False if the run missed a target that its baseline reached, which more throughput cannot fix.
        is_faster_alone: whether the same algorithm was faster with one worker.
        cost: the speedup from removing the cause.
        run: the summary of the slow run.
    """
    if kind == "disturbance":
        return []
    needs_more_epochs = kind == "epochs" or not reached
    if needs_more_epochs and describe_unequal_shards(setup) and not find_obstacle(setup):
        return [BY_SIZE]
    overrides = _remove_delay(kind, setup)
    if not overrides and reached:
        overrides = _suggest_parallel_run(kind, setup, cost, run or {})
    return overrides or _suggest_sequential_run(setup, is_faster_alone)


def merge_overrides(before: Sequence[str], settings: Sequence[str]) -> list[str]:
    """Return a run's overrides with new settings. A new algorithm drops the settings of the old one.

    The result starts a new run, so it lacks what only replays or resumes the earlier one.

    >>> merge_overrides(["algorithm=fsdp", "+algorithm.prefetch=1", "seed=1", "replay=runs/a"], ["algorithm=ddp"])
    ['seed=1', 'algorithm=ddp']
    """
    new_keys = [re.escape(setting.partition("=")[0]).replace("/", "[/.]") for setting in settings]
    dropped = re.compile(rf"[+~]*({'|'.join([*EARLIER_RUN, *new_keys])})\b")  # it also matches keys below
    remaining = [override for override in before if not (of_hydra(override) or dropped.match(override))]
    return [*remaining, *settings]


def format_command(setup: Setup, settings: Sequence[str]) -> str:
    """Return the command line of this run with new settings, quoted for a shell."""
    arguments = [f"--config-dir={shown(Path(folder))}" for folder in setup.invocation.config_dirs]
    arguments += merge_overrides(setup.invocation.overrides, settings)
    if setup.invocation.slurm_overrides:
        return f"{typed('run')} -m {shlex.join([*arguments, *_size_launcher(setup, settings)])}"
    keeps_workers = not any(setting.startswith("hardware.num_workers=") for setting in settings)
    num_hosts = count_hosts(setup) if keeps_workers else None
    program = name_launcher(num_hosts) if setup.choices["hardware"] == "torchrun" else typed("run")
    return f"{program} {shlex.join(arguments)}"


def _size_launcher(setup: Setup, settings: Sequence[str]) -> list[str]:
    """Return the overrides that send a run to Slurm, with the nodes and tasks that the new `settings` need."""
    overrides = setup.invocation.slurm_overrides
    num_workers = dict(setting.split("=", 1) for setting in settings if "=" in setting).get("hardware.num_workers")
    if num_workers is None or not setup.hardware.joins_world:
        return overrides
    num_ranks = int(num_workers) + (0 if "algorithm=sgd" in settings else setup.num_servers)
    tasks = math.gcd(num_ranks, setup.invocation.hydra.launcher.tasks_per_node)  # so that all nodes have equally many
    others = [override for override in overrides if not re.search(r"launcher\.(nodes|tasks_per_node)=", override)]
    return [*others, f"hydra.launcher.nodes={num_ranks // tasks}", f"hydra.launcher.tasks_per_node={tasks}"]


def _suggest_sequential_run(setup: Setup, is_faster_alone: bool) -> list[str]:
    """Return the overrides that repeat the baseline, or else the run with one worker if that was faster."""
    one_worker = _suggest_one_worker(setup)
    has_sgd_baseline = setup.settings.baseline in FOUND and setup.algorithm.compared_with == "sgd"
    if one_worker and has_sgd_baseline and (sgd := _switch_algorithm(make_baseline(setup), "sgd")):
        if setup.settings.evaluate_on == "workers":  # the threads of a native kernel cannot evaluate
            one_worker.append("evaluate_on=auto")
        if setup.settings.budget.steps:  # the baseline has had the samples of all workers' steps
            one_worker += ["budget.steps=null", f"budget.epochs={setup.epochs:.3g}"]
        return sgd + one_worker + (["data=partitioned"] if setup.data.servers() else [])
    return one_worker if is_faster_alone else []


def _suggest_one_worker(setup: Setup) -> list[str]:
    """Return the overrides for one healthy worker with local memory; [] if the hardware refuses them."""
    try:
        replace(setup.hardware.without_stragglers(), num_workers=1).check()
    except UserError:
        return []
    no_faults = [*_empty_mappings(setup, FAULTS), *_remove_delay("faults", setup)]
    if setup.settings.faults.availability is not None:
        no_faults.append("faults.availability=null")
    return ["hardware.num_workers=1", *no_faults, *_stop_interleaving(setup)]


def _stop_interleaving(setup: Setup) -> list[str]:
    """Return the override that gives a run the memory policy of its baseline; [] if it has that policy."""
    if setup.hardware.without_interleaving() == setup.hardware:
        return []
    group = "hardware" if setup.hardware.known_settings.memory_policy else "hardware.memory"
    return [f"{group}.memory_policy=first_touch"]


def _empty_mappings(setup: Setup, names: Sequence[str]) -> list[str]:
    """Return the overrides that empty these settings of the hardware."""
    overrides: list[str] = []
    for name in names:
        if getattr(setup.hardware.known_settings, name):  # Hydra merges mappings, so one must be deleted first
            overrides += [f"~hardware.{name}", f"hardware.{name}={{}}"]
    return overrides


def _remove_delay(kind: Kind, setup: Setup) -> list[str]:
    """Return the overrides that remove a cause without changing the algorithm's steps; [] if there are none."""
    if kind == "stragglers":
        return _empty_mappings(setup, ("stragglers", "slowdowns"))
    if kind == "devices":
        return ["algorithm/devices=equal"]
    if kind == "data" and not why_no_loaders(setup):
        return [suggest_more_loaders(setup)]
    if kind == "faults" and setup.settings.faults.is_on:
        return ["faults.times_s=[]", "faults.mtbf_s=null"]
    if kind == "checkpoints":  # a run with faults might never end without checkpoints
        off = ["checkpoint.every_epochs=null", "checkpoint.every_s=null", "checkpoint.keep=0"]
        return [*off, *_remove_delay("faults", setup)]
    return []


def _suggest_parallel_run(kind: Kind, setup: Setup, cost: float, run: Summary) -> list[str]:
    """Return overrides that raise the throughput of several workers.

    No override is known for a run that needs more epochs: linear scaling helps `digits_mlp`, but makes `cnn` miss its
    target.
    """
    algorithm = setup.algorithm
    path = class_path(setup.algorithm)
    if isinstance(algorithm, Hogwild):
        return _suggest_replicas(setup, algorithm) if kind in ("contention", "waiting") else []
    if make_baseline(setup).algorithm.batch_size != algorithm.batch_size:  # the baseline is a native kernel
        return []
    if kind == "communication" and path.startswith(SHARDED):
        return _switch_algorithm(setup, "all_reduce") if cost <= SHARDING_COST else []
    if kind == "communication":
        return _average_less_often(setup, cost, run.get("stat/steps_to_target") or run.get("progress/update", math.inf))
    if kind == "waiting" and "pipeline/bubble_frac" in run:
        return _add_micro_batches(setup, run)
    if kind == "overhead" and algorithm.known_settings.micro_batches > setup.num_workers:
        return _change_settings(setup, micro_batches=setup.num_workers)
    return []


def _average_less_often(setup: Setup, cost: float, steps: float) -> list[str]:
    """Return overrides for a period with which communication takes a fifth of the time; [] if `steps` are too few."""
    algorithm = setup.algorithm
    # Communication now takes `cost - 1` times as long as all else, and is to take a quarter as long.
    period = max(2, math.ceil(4 * (cost - 1))) * (algorithm.period if type(algorithm) is LocalSGD else 1)
    if AVERAGES * period > steps:
        return []
    if type(algorithm) is LocalSGD:
        return _change_settings(setup, period=period)
    if class_path(algorithm) not in REPLICATED or algorithm.known_settings.linear_scaling:
        return []
    # A rate that suits the global batch may be too large for the steps of one worker.
    rate = min(algorithm.learning_rate, make_baseline(setup).algorithm.learning_rate)
    switched = _switch_algorithm(replace(setup, algorithm=replace(algorithm, learning_rate=rate)), "local_sgd")
    return [*switched, _format_override("period", period)] if switched else []


def _add_micro_batches(setup: Setup, run: Summary) -> list[str]:
    """Return overrides for up to four micro-batches per worker; [] if they would be too small."""
    settings = setup.algorithm.known_settings
    samples = setup.algorithm.batch_size // settings.accumulate
    compute_s = samples * setup.num_workers * run["perf/compute_frac"] / run["perf/samples_per_s"]
    max_count = min(4 * setup.num_workers, samples // MICRO_BATCH_SAMPLES, int(compute_s / MICRO_BATCH_S))
    counts = [count for count in range(2 * settings.micro_batches, max_count + 1) if samples % count == 0]
    return _change_settings(setup, micro_batches=max(counts)) if counts else []


def _suggest_replicas(setup: Setup, algorithm: Hogwild) -> list[str]:
    """Return overrides for replicas; [] for a small model, whose replicas converge between merges and overshoot."""
    kernel = setup.problem.kernel
    parameters = kernel.num_coordinates * kernel.block if kernel and algorithm.releases_gil(setup.problem) else 0
    if parameters < algorithm.merge_every:
        return []
    merge_every = max(algorithm.merge_every, parameters // MERGED)
    overrides = _change_settings(setup, sharing="replica_per_worker", locking="none", merge_every=merge_every)
    if not overrides:
        return []
    if setup.num_workers > REPLICAS:
        overrides.append(f"hardware.num_workers={REPLICAS}")
        setup = setup.with_workers(REPLICAS)
    return overrides + suggest_local_data(setup)


def suggest_local_data(setup: Setup) -> list[str]:
    """Return the override that gives each socket a shard of the rows; [] if the run cannot gain from it or use it.

    A data policy that the user has chosen stays. Only generated rows are known to be in a random order: a file may be
    sorted by class, and replicas that train on different classes blow up.
    """
    is_generated = is_ours(type(setup.problem).__module__) and getattr(setup.problem, "path", None) is None
    if not is_generated or setup.data != Partitioned("index") or count_sockets(setup) == 1:
        return []
    machine = setup.machine
    try:
        check_rows(replace(setup, data=ShardedPerNode("index")))
        is_denied = isinstance(machine, RealMachine) and machine.check_placement(LOCAL_DATA)
    except UserError:
        return []
    return [] if is_denied else [LOCAL_DATA]


def _change_settings(setup: Setup, **settings: Any) -> list[str]:
    """Return overrides for these settings; [] if the algorithm lacks them, has these values or refuses them."""
    if not settings.keys() <= {field.name for field in fields(setup.algorithm)}:
        return []
    try:
        replace(setup, algorithm=replace(setup.algorithm, **settings)).preflight  # noqa: B018 - raises a refusal
    except UserError:
        return []
    return [_format_override(key, value) for key, value in settings.items() if getattr(setup.algorithm, key) != value]


def _switch_algorithm(setup: Setup, option: str) -> list[str]:
    """Return the overrides for another algorithm with the same learning rate, optimizer and so on."""
    if setup.invocation.choices.get("experiment"):  # an experiment may set fields that the other algorithm lacks
        return []
    (file,) = (path for path in option_files(setup.invocation.sources, "algorithm") if path.stem == option)
    option_keys = with_parts(file, "algorithm").keys()
    overrides = [f"algorithm={option}"]
    for key, value in find_changed_settings(replace(setup, choices=setup.choices | {"algorithm": option})).items():
        if key.partition(".")[0] in option_keys:
            is_group = is_dataclass(getattr(setup.algorithm, key, None))
            overrides.append(f"algorithm/{key}={value}" if is_group else _format_override(key, value))
    return overrides


def _format_override(key: str, value: Any) -> str:
    is_word = isinstance(value, str) and value.isidentifier()
    return f"algorithm.{key}={value if is_word else json.dumps(value, separators=(',', ':'))}"
