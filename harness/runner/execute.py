"""Step 4 of a run: lets the hardware execute the program, again after each injected fault."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from harness.core.checkpoints.folder import CheckpointFolder
from harness.core.measuring.measures import SHARED_STATE
from harness.core.serialization.spool import free_earlier_runs
from harness.kernels.compiling import announced
from harness.records.manifest import RunInfo
from harness.records.outcome import Outcome
from harness.runner.evaluate import Executed, evaluate_run, make_failed_outcome
from harness.runner.evaluation.curves import Curves
from harness.runner.evaluation.live import Live
from harness.runner.kinds import choose_kind
from harness.runner.program.making import make_program
from harness.runner.program.timed_as import why_untimed
from harness.runner.resume.attempts import Attempts, Execute
from harness.runner.setup import Setup
from harness.state.part_states import fingerprint_classes
from harness.state.parts import find_users_parts
from harness.terminal.progress import Progress


def execute_run(
    setup: Setup,
    label: str,
    progress: Progress,
    curves: Curves,
    watch: Callable[[int], None] | None = None,
    execute: Execute | None = None,
    is_reported: bool = True,
) -> Executed:
    """Start the workers, and wait until they have returned. A failure of theirs is returned in the execution.

    Args:
        label: the text of the progress bar.
        curves: receives new rows during the run.
        watch: a callback for the number of samples processed. It may end the run by raising `KeyboardInterrupt`.
        execute: takes the place of `Hardware.execute`.
        is_reported: whether the final model is evaluated on the whole test set, which baselines and trials are spared.
    """
    free_earlier_runs()
    setup.problem._renew_users_objects()
    home = curves.folder if setup.settings.weights.save else None  # the folder for the final model
    program = make_program(setup, probes=setup.algorithm.compared_with != "nothing")
    if is_reported and setup.algorithm.compared_with != "nothing":
        program = replace(program, tests_final_model=setup.problem._has_partial_curves)
    if home is not None and program.evaluates_on_workers:
        program = replace(program, weights_folder=str(home.absolute()))
    if curves.folder is not None and program.evaluates_on_workers:
        program = replace(program, logs_folder=curves.folder.absolute())
    saves = setup.settings.checkpoint.is_on
    attempts = Attempts(setup, CheckpointFolder(curves.folder.absolute()) if saves and curves.folder else None)
    rate = "samples/s (host)" if setup.hardware.clock_kind == "virtual" else "samples/s"
    total = program.budget_samples if program.ending is None else None
    with announced(progress.say), progress.phase(label, total, rate=rate) as show:
        update = show if watch is None else partial(_call_both, show, watch)
        plan = choose_kind(setup.problem, setup.timed_as).plan_evaluation(setup)
        live = Live(setup, program.budget_samples, curves, progress, update, program.probes, plan)
        live.evaluator.folder = curves.folder
        parts = find_users_parts(setup.algorithm)
        initial_fingerprints = fingerprint_classes(parts)  # to notice changed class attributes, which ranks share
        execution = attempts.execute(program, live, progress.say, execute)
    fingerprints = fingerprint_classes(parts)
    changed_attributes = [name for name in fingerprints if fingerprints[name] != initial_fingerprints.get(name)]
    if changed_attributes:
        execution.metrics[SHARED_STATE] = changed_attributes
    return Executed(setup, program, execution, attempts, live, label, home)


def execute_setup(
    setup: Setup,
    info: RunInfo,
    label: str,
    progress: Progress,
    curves: Curves | None = None,
    watch: Callable[[int], None] | None = None,
) -> Outcome:
    """Execute and evaluate a run that needs no baselines, such as a baseline itself; see `execute_run`."""
    if refusal := why_untimed(setup):
        return make_failed_outcome(info, refusal)
    return evaluate_run(execute_run(setup, label, progress, curves or Curves(), watch, is_reported=False), info)


def _call_both(first: Callable[[int], None], second: Callable[[int], None], samples: int) -> None:
    first(samples)
    second(samples)
