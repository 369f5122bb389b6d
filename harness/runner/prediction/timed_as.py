"""The checks and the summary of a run that trains a small model, and is timed as the large one of `timed_as`."""

from dataclasses import replace

from algorithms.parts.optimizers.embeddings import name_embeddings
from hardware.base import Execution
from harness.errors import UserError
from harness.records.metrics import Summary
from harness.runner.checks import Findings, absences, apply_checks
from harness.runner.prediction.checks import CHECKS, warn_about_memory
from harness.runner.program.timed_as import describe_sources, reword_error, summarize_timed_as
from harness.runner.setup import Setup


def prepare_small_model(setup: Setup) -> Findings:
    """Refuse data servers, and adapt the small model's run to the large model."""
    assert setup.timed_as is not None
    if setup.data.servers():
        cause = f"timed_as={setup.choices['timed_as']} cannot time the rows that data={setup.choices['data']} sends"
        raise UserError(f"{cause}: use data=partitioned")
    setup = replace(setup, algorithm=name_embeddings(setup.algorithm, setup.timed_as))
    if setup.problem.kernel is not None:  # the large model has no native kernel
        setup = replace(setup, problem=setup.problem.without_kernel())
    return [setup]


def check_large_model(setup: Setup) -> list[str]:
    """Put the large model through all checks of a prediction, and compare it with the small one."""
    try:
        prediction, _ = apply_checks(setup.large(), CHECKS)
    except UserError as error:
        raise reword_error(setup, error) from error
    return _compare_with_large_model(setup, prediction)


def _compare_with_large_model(setup: Setup, prediction: Setup) -> list[str]:
    """Refuse a small model that is cut into other parts than the large one, and return the notes on the large one."""
    small = f"problem={setup.choices['problem']}"
    large = f"timed_as={setup.choices['timed_as']}"
    for name, count in prediction.preflight.parts.items():
        small_count = setup.preflight.parts.get(name)
        if small_count != count:
            cuts = f"algorithm.{name} cuts {small} into {small_count} parts and {large} into {count}"
            raise UserError(f"{cuts}: lower it, or give the smaller model more blocks")
    large_notes = [note for note in prediction.preflight.notes if note not in setup.preflight.notes]
    return [describe_sources(setup), *warn_about_memory(prediction), *large_notes]


def refuse_absences(setup: Setup) -> list[str]:
    """Refuse workers that leave and return."""
    absences.refuse_absences(setup, "timed_as has no times for a worker's return")
    return []


def complete_summary(setup: Setup, execution: Execution, summary: Summary) -> Summary:
    """Return a summary that says which of its numbers are those of the large model."""
    return summary | summarize_timed_as(setup, summary)
