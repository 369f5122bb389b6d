"""Refuses a run that cannot be timed as the large model that `timed_as` names."""

from dataclasses import replace

from algorithms.parts.optimizers.embeddings import name_embeddings
from harness.errors import UserError
from harness.runner.checks import Findings
from harness.runner.checks.memory import warn_about_memory
from harness.runner.program.timed_as import describe_sources
from harness.runner.setup import Setup


def prepare_small_model(setup: Setup) -> Findings:
    """Refuse a run that cannot be timed as the large model. Adapt the small model's run to that model."""
    if setup.timed_as is None:
        return []
    choices = {group: f"{group}={option}" for group, option in setup.choices.items()}
    large = choices["timed_as"]
    hardware = choices["hardware"]
    if setup.hardware.kind == "real":
        raise UserError(f"{large} needs a simulated clock, and {hardware} is real: use hardware=sim_dgx or sim_sites")
    if reason := setup.hardware.why_no_fake_tensors:
        raise UserError(f"{large} needs a prediction, and {hardware} {reason}: use hardware=sim_dgx or sim_sites")
    if setup.problem.is_fake:
        raise UserError(f"{large} needs a problem that trains, got {choices['problem']}: use problem=transformer")
    if not setup.timed_as.is_fake:
        raise UserError(f"{large} must have fake tensors: set ++timed_as.fake=true")
    if setup.data.servers():
        raise UserError(f"{large} cannot time the rows that {choices['data']} sends: use data=partitioned")
    setup = replace(setup, algorithm=name_embeddings(setup.algorithm, setup.timed_as))
    if setup.problem.kernel is not None:  # the large model has no native kernel
        setup = replace(setup, problem=setup.problem.without_kernel())
    return [setup]


def compare_with_large_model(setup: Setup, prediction: Setup) -> list[str]:
    """Refuse a small model that is cut into other parts than the large one, and return the notes on the large one."""
    small = f"problem={setup.choices['problem']}"
    large = f"timed_as={setup.choices['timed_as']}"
    for name, count in prediction.preflight.parts.items():
        own = setup.preflight.parts.get(name)
        if own != count:
            cuts = f"algorithm.{name} cuts {small} into {own} parts and {large} into {count}"
            raise UserError(f"{cuts}: lower it, or give the smaller model more blocks")
    own_notes = [note for note in prediction.preflight.notes if note not in setup.preflight.notes]
    return [describe_sources(setup), *warn_about_memory(prediction), *own_notes]
