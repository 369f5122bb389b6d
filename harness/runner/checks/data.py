"""Loads the data, and refuses a data policy that does not work with the algorithm or the problem."""

from dataclasses import replace

from harness.errors import UserError
from harness.problems.sample_sketch import keep_sketch
from harness.runner.checks import Findings
from harness.runner.program.stream_division import is_divided
from harness.runner.setup import Setup
from harness.runner.shard_sizes import BY_SIZE, averages_gradients, find_obstacle, list_shard_sizes
from harness.runner.users import note_numbers_of_users
from harness.sampling.local_policies import LocalData
from harness.sampling.splits import Split

LONG_STEPS = 2.0  # a note says if weights make a worker's own steps longer by more than this factor


def check_own_samples(setup: Setup) -> list[str]:
    """Refuse a data policy that assigns samples to workers, if the algorithm picks its samples itself."""
    local = isinstance(setup.data, LocalData) or setup.data.servers() > 0
    if setup.algorithm.takes == "own" and local:
        instead = "data=partitioned"
        if isinstance(setup.data, LocalData) and setup.algorithm.known_settings.partition is not None:
            instead += f" algorithm/partition={setup.data.rule.option}"
        cause = f"algorithm={setup.choices['algorithm']} gives samples to its workers itself"
        raise UserError(f"{cause}, so that data={setup.choices['data']} cannot: use {instead}")
    return []


def check_data_servers(setup: Setup) -> list[str]:
    """Refuse data servers if the rows cannot travel as messages."""
    if not setup.data.servers():
        return []
    algorithm, problem = (f"{group}={setup.choices[group]}" for group in ("algorithm", "problem"))
    reason = ""
    if setup.algorithm.needs_shared_memory:
        reason = f"workers of {algorithm} read the rows from shared memory"
    elif setup.algorithm.releases_gil(setup.problem):
        reason = f"{algorithm} with algorithm.batch_size=1 runs a native kernel on local rows"
    elif setup.hardware.device_per_rank:
        reason = f"hardware={setup.choices['hardware']} would give a device to each data server"
    elif not setup.problem.has_rows:
        reason = f"{problem} has no method `gather` that returns its rows"
    if reason:
        raise UserError(f"data={setup.choices['data']} sends rows by message, and {reason}: use data=partitioned")
    return []


def load_data(setup: Setup) -> Findings:
    """Load the data, so that missing files are reported before anything starts."""
    problem = setup.problem.for_workers_on(setup.hardware.device_for_dry_runs())
    _ = problem.num_samples  # this reads the data
    return [replace(setup, problem=problem)]


def sketch_samples(setup: Setup) -> list[str]:
    """Keep a sketch of some samples, by which real workers and `result.model` test that they have the same data."""
    if setup.hardware.kind == "real" or setup.problem._loads_quickly:
        keep_sketch(setup.problem)
    return []


def check_shares(setup: Setup) -> list[str]:
    """Refuse a data policy that cannot divide the samples among the workers."""
    if not is_divided(setup):  # else each worker reads its own share of a stream
        num_shards = setup.preflight.batch_of(0, setup.num_workers)[1]  # workers that split a model share one
        setup.data.parts(setup.problem, num_shards, setup.settings.seed)  # called only for its refusal
    return []


def check_shard_sizes(setup: Setup) -> list[str]:
    """Refuse `data.weights=size` where it cannot work, and return a warning if it lengthens some steps much."""
    if not setup.data.weighs_by_size:
        return []
    if is_divided(setup):
        raise UserError(f"{BY_SIZE} needs the sizes of the shards, which a stream lacks: set data.weights=equal")
    sizes = list_shard_sizes(setup)
    if len(sizes) < 2:
        return []
    if obstacle := find_obstacle(setup):
        reason, fix = obstacle
        raise UserError(f"{BY_SIZE} cannot work, since {reason}: {fix}, or set data.weights=equal")
    largest_weight = max(sizes) * len(sizes) / sum(sizes)
    if setup.hardware.known_settings.stragglers and not setup.algorithm.synchronous:
        longer = f"{BY_SIZE} lengthens a straggler's steps as much as it is slower"
        return [f"{longer}: lower algorithm.learning_rate if the loss is unsteady"]
    if largest_weight <= LONG_STEPS or averages_gradients(setup):
        return []
    longer = f"{BY_SIZE} makes the steps on the largest shard {largest_weight:.3g} times as long"
    return [f"{longer}: lower algorithm.learning_rate if the loss is unsteady"]


def list_partition_notes(setup: Setup) -> list[str]:
    """Return the warnings of the rule that divides the samples among clients or workers."""
    rule = setup.data.rule if isinstance(setup.data, LocalData) else setup.algorithm.known_settings.partition
    return [*rule.list_notes(setup.problem), *note_numbers_of_users(setup)] if isinstance(rule, Split) else []


def list_problem_notes(setup: Setup) -> list[str]:
    """Return the problem's own warnings."""
    return setup.problem.notices()
