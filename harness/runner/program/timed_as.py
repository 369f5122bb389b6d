"""Describes a run with `timed_as`, so that the loss is known to be the small model's."""

import copy
import re

from harness.errors import UserError
from harness.records.metrics import Summary
from harness.runner.program.making import make_program
from harness.runner.setup import Setup


def reword_error(setup: Setup, error: UserError) -> UserError:
    """Return an error of the large model's prediction, with `problem` renamed to `timed_as` in its text."""
    name = f"timed_as={setup.choices['timed_as']}"
    text = re.sub(r"\bproblem(?=[.=]\w)", "timed_as", str(error))
    reworded = copy.copy(error)
    reworded.args = (text if text.startswith(name) else f"{name}: {text}",)
    return reworded


def why_untimed(setup: Setup) -> UserError | None:
    """Return why the large model has no prediction in this run, such as too little memory; None if it has one."""
    if setup.timed_as is None:
        return None
    try:
        setup.machine.check_timed(make_program(setup.large()))
    except UserError as error:
        return reword_error(setup, error)
    return None


def describe_sources(setup: Setup) -> str:
    """Return a sentence that says which numbers come from the small model, and which from the large one."""
    small = setup.choices["problem"]
    large = setup.choices["timed_as"]
    return f"the loss is that of the small model, {small}; times, bytes and memory are those of {large}"


def summarize_timed_as(setup: Setup, summary: Summary) -> Summary:
    """Return the extra summary entries of a run with `timed_as`, by keys of docs/reference/metrics.md."""
    if setup.timed_as is None:
        return {}
    entries: Summary = {"timed_as/problem": setup.choices["timed_as"], "timed_as/note": describe_sources(setup)}
    if rate := summary.get("perf/samples_per_s"):
        batches = setup.preflight.batch_of(0, setup.num_workers)[1]
        entries["timed_as/step_s"] = setup.algorithm.count_batch_samples(setup.problem) * batches / rate
    return entries
