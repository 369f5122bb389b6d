"""Checks a run whose training set is a stream: refuses what cannot work, and warns about its length and shares."""

from harness.errors import UserError
from harness.problems.streams.coverage import check_first_samples
from harness.problems.streams.division import GIVE_A_SEED
from harness.problems.streams.part import Division
from harness.problems.streams.stream import USUAL_EPOCH, Stream
from harness.runner.program.stream_division import count_shares, divide_stream, get_stream, is_divided
from harness.runner.setup import Setup
from harness.sampling.local_policies import Sharded
from harness.sampling.policies import Partitioned
from harness.sampling.streaming import Streamed

_RESUMING = {  # what a resumed run does, by `Division.resuming`
    "pass": "reads each share's current pass again up to the checkpoint",
    "start": "reads each share again from its start up to the checkpoint",
    "anew": "begins a new pass, and gets other samples than an uninterrupted run",
}


def check_stream(setup: Setup) -> list[str]:
    """Refuse settings that need random access to the samples, or their number. Return warnings of one line each."""
    stream = get_stream(setup)
    if stream is None:
        return []
    algorithm = f"algorithm={setup.choices['algorithm']}"
    cause = f"{stream.field} is a stream"
    instead = "problem.streaming=false" if getattr(setup.problem, "streaming", False) else "a map-style dataset"
    if setup.algorithm.takes in ("own", "samples"):
        need = "picks its samples itself" if setup.algorithm.takes == "own" else "needs the same samples in every epoch"
        raise UserError(f"{algorithm} {need}, and {cause}: use {instead}, or an algorithm such as local_sgd")
    if not isinstance(setup.data, Partitioned | Sharded | Streamed):
        need = f"data={setup.choices['data']} chooses the samples of each worker"
        raise UserError(f"{need}, and {cause}, which has one order: use data=partitioned, data=sharded or {instead}")
    if setup.data.servers() and not stream.is_repeatable:
        raise UserError(f"data=streamed needs one order, and {stream.field} differs each time: {GIVE_A_SEED}")
    shard = f"{stream.field} asks for its rank but not for the world size, and all workers divide what rank 0 gets"
    notes = []
    if stream.may_be_a_shard and not is_divided(setup):
        notes.append(f"{shard}: if that is a shard, set data=sharded")
    if stream.length is not None or setup.algorithm.compared_with == "nothing":
        return notes
    epochs = setup.settings.budget.epochs
    if epochs is not None and suggest_stream_length(setup):
        length = f"={stream.pass_samples}" if stream.pass_samples else " to the samples of an epoch"
        fix = f"set budget.steps or budget.tokens in its place, or problem.epoch_samples{length}"
        raise UserError(f"budget.epochs={epochs:g} needs a length, and {cause} without one: {fix}")
    counts = f"settings and results count {stream.num_samples:,} samples as an epoch"
    return [*notes, f"{cause} without a length: {counts}, unless problem.epoch_samples is set"]


def suggest_stream_length(setup: Setup) -> list[str]:
    """Return the overrides that a stream needs for a budget in epochs; [] if the run ends at its target."""
    if lacks_length(setup) and not setup.settings.budget.until_target:
        return [f"problem.epoch_samples={USUAL_EPOCH}"]
    return []


def lacks_length(setup: Setup) -> bool:
    """Return whether the training set is a stream without a length, for which the default budget is refused."""
    stream = get_stream(setup)
    return stream is not None and stream.length is None


def check_division(setup: Setup) -> list[str]:
    """Refuse a stream that cannot be divided among the run's workers. Return notes of one line each."""
    stream = get_stream(setup)
    if stream is None:
        return []
    division = divide_stream(setup)
    if division is not None:
        if not setup.problem._old_ways.skips_test_of_shares:
            check_first_samples(stream, division)
        return _describe_shares(setup, stream, division) + _describe_resuming(setup, stream.field, division)
    if stream.may_divide and count_shares(setup) > 1 and not setup.data.servers():
        return [f"every worker reads all of {stream.field}: with data=sharded each reads only its share"]
    return []


def draw_training_sample(setup: Setup) -> list[str]:
    """Read the samples of `train/loss` now, so that the workers do not wait for that in their first evaluation."""
    stream = get_stream(setup)
    if stream is not None and not setup.problem._old_ways.has_first_training_samples:
        _ = stream.training_sample
    return []


def _describe_shares(setup: Setup, stream: Stream, division: Division) -> list[str]:
    """Return the notes on a stream of which each worker reads its own share. `Division` explains the flags."""
    field = stream.field  # the setting that names the stream
    has_several_readers = max(division.shares, division.loaders) > 1
    notes = [f"each worker reads its own share of {field}, so the samples depend on the numbers of workers and loaders"]
    if not stream.is_repeatable:
        overlap = ", and shares overlap unless it splits before it shuffles" if has_several_readers else ""
        notes.append(f"{field} has no seed: each run and its baseline train and evaluate on other samples{overlap}")
    if division.has_slice and has_several_readers:
        cause = f"each worker and loader applies the slice of {field} to its own shards"
        notes.append(f"{cause}, and may train on samples that it is to hold out: hold out whole shards instead")
    if division.has_cut and has_several_readers:
        cause = f"{field} selects rows by their position, as take and skip do, so its files cannot be divided"
        notes.append(f"{cause} among workers and loaders: hold out whole files to read faster")
    elif division.undivided_files:
        cause = f"{field} has {division.undivided_files} file(s) for {division.shares} shares"
        notes.append(f"{cause}, so each worker reads all to find its rows: write a multiple of {division.shares} files")
    if division.draws and has_several_readers:
        fix = "if it augments, do that in problem.collate_fn, or with a generator seeded by rank and loader"
        notes.append(f"{field} draws the same global random numbers in every worker and loader: {fix}")
    if division.loaders < setup.settings.loader.num_workers:
        notes.append(f"{field} does not divide itself by get_worker_info(), so each worker gets only one loader")
    return notes


def _describe_resuming(setup: Setup, field: str, division: Division) -> list[str]:
    if not setup.settings.checkpoint.is_on:
        return []
    if division.resuming != "state":
        return [f"{field} has no state_dict, so a resumed run {_RESUMING[division.resuming]}"]
    if division.loses_buffer:
        return [f"the state_dict of {field} lacks its shuffle buffer, so a resumed run skips the samples in it"]
    return []
