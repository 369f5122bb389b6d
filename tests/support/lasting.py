"""Runs with a record in the test's own process, and a small problem for them."""

import io
from dataclasses import asdict, replace

from own_models import ADAMW, Architecture, checked, problem_of
from rich.console import Console

from harness.records.manifest import manifest
from harness.records.record import Record
from harness.runner.evaluation.curves import Curves
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.resume.preparation import describe_identity, prepare_resume
from harness.settings.build import class_path
from harness.state.weights import file_in
from harness.terminal.progress import Progress

RANDOM = Architecture(depth=3, norm="BatchNorm1d", dropout=0.2, augmented=True, frozen=1)


def small(*overrides, problem=None, **sizes):
    """The setup of five steps an epoch of all-reduce, with AdamW, dropout and BatchNorm."""
    chosen = ["algorithm=all_reduce", *ADAMW, "tracking=files", "target.loss=null", *overrides]
    return checked(problem or problem_of(RANDOM, "float32"), *chosen, **sizes)[0]


def with_seed(setup, seed):
    return replace(setup, settings=replace(setup.settings, seed=seed))


def admitted(setup, folder):
    """Return the identity of a run in a folder. A run that continues another one is checked as `resume=` checks it."""
    folder.mkdir(exist_ok=True)
    if not setup.settings.checkpoint.is_on:
        return describe_run(setup, {}, None)
    algorithm = {"_target_": class_path(setup.algorithm), **asdict(setup.algorithm)}
    config = asdict(setup.settings) | {"algorithm": algorithm, "data": asdict(setup.data)}
    info, record = describe_run(setup, config, None), Record(folder)
    if (folder / "manifest.json").exists():
        info = prepare_resume(setup, info, record)[0]
        record.amend(describe_identity(info, setup, record.manifest()) | {"config": config})
        return info
    record.start(
        manifest(info, []) | {"num_samples": setup.problem.num_samples, "arguments": setup.invocation.arguments}
    )
    return info


def outcome_of(setup, folder, curves=None, console=None):
    """Execute a run in a folder, from its checkpoint if it has one."""
    progress = Progress(Console(file=console or io.StringIO(), width=200))
    return execute_setup(setup, admitted(setup, folder), "run", progress, curves or Curves(Record(folder)))


def weights_of(outcome, folder):
    """The bytes of a finished run's weights."""
    assert outcome.failure is None, (outcome.failure, getattr(outcome.failure, "details", ""))
    if not outcome.are_weights_saved:
        outcome.weights(folder)
    return file_in(folder).read_bytes()
