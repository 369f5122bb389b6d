"""The checks of a prediction, a run with fake tensors: the ordinary ones, with the replacements at the end."""

from dataclasses import replace

from algorithms.base import Algorithm
from algorithms.parts.optimizers.torch_schedulers import Scheduler, TorchSchedule
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.environment.sizes import MICRO_BATCHES
from harness.errors import UserError, require
from harness.runner.checks import (
    Check,
    Findings,
    absences,
    algorithm,
    budget,
    checkpoints,
    global_state,
    hardware,
    model,
    order,
    schedule,
    settings,
    simulation_on_gpu,
    sizes,
    streams,
)
from harness.runner.checks.sparse_tables import check_sparse_tables
from harness.runner.prediction.replacing import replace_entries
from harness.runner.program.evaluation_place import check_own_models
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.options import names_of
from harness.terminal.commands import typed


def check_hardware_for_timed_as(setup: Setup) -> list[str]:
    """Refuse hardware on which the large model that `timed_as` names cannot be predicted."""
    large = _name_choice(setup, "timed_as")
    machine = _name_choice(setup, "hardware")
    if setup.hardware.kind == "real":
        raise UserError(f"{large} needs a simulated clock, and {machine} is real: use hardware=sim_dgx or sim_sites")
    if reason := setup.hardware.why_no_fake_tensors:
        raise UserError(f"{large} needs a prediction, and {machine} {reason}: use hardware=sim_dgx or sim_sites")
    return []


def refuse_timed_as(setup: Setup) -> list[str]:
    """Refuse a prediction that is to be timed as another model."""
    if setup.timed_as is None:
        return []
    check_hardware_for_timed_as(setup)
    needs = f"{_name_choice(setup, 'timed_as')} needs a problem that trains"
    raise UserError(f"{needs}, got {_name_choice(setup, 'problem')}: use problem=transformer")


def check_fake_tensors(setup: Setup) -> list[str]:
    """Refuse hardware or an algorithm that needs values."""
    cause = f"{_name_choice(setup, 'problem')} has fake tensors"
    if reason := setup.hardware.why_no_fake_tensors:
        raise UserError(f"{cause}, and {_name_choice(setup, 'hardware')} {reason}: use hardware=sim_dgx")
    if not setup.algorithm.supports_fake_tensors:
        able = names_of("algorithm", lambda option: option.supports_fake_tensors)
        rule = f"and {_name_choice(setup, 'algorithm')} is not predicted, as {_explain_no_prediction(setup.algorithm)}"
        raise UserError(f"{cause}, {rule}: use algorithm={able}")
    return []


def _explain_no_prediction(refused: Algorithm) -> str:
    if refused.needs_shared_memory:
        return "its workers share memory, whose cost depends on values"
    if refused.compared_with == "nothing":
        return "it trains no model"
    return refused.why_no_fake_tensors


def refuse_weights(setup: Setup) -> list[str]:
    """Refuse initial weights."""
    path = setup.settings.weights.load
    rule = f"must be null with {_name_choice(setup, 'problem')}, which has fake tensors"
    require(path is None, "weights.load", rule, path)
    return []


def check_budget(setup: Setup) -> list[str]:
    """Refuse a budget in a unit that the run lacks, or one that may end it early. The target is ignored."""
    budget.check_units(setup)
    if setup.settings.budget.may_end_early:
        budget.check_early_end(setup, f"{_name_choice(setup, 'problem')} has fake tensors, and takes a few steps only")
    return []


def check_micro_batches(setup: Setup) -> list[str]:
    """Refuse too many micro-batches in a step."""
    known_settings = setup.algorithm.known_settings
    MICRO_BATCHES.check(known_settings.accumulate * known_settings.micro_batches, "algorithm.accumulate")
    return []


def check_scheduler(setup: Setup) -> Findings:
    """Test only the first rate of a torch scheduler, since a prediction never steps it."""
    torch_schedule = setup.algorithm.known_settings.schedule
    if not isinstance(torch_schedule, TorchSchedule):
        return []
    scheduler = Scheduler(torch_schedule, setup.algorithm, setup.problem, setup.update_samples, setup.allowed_samples)
    return schedule.try_steps(setup, torch_schedule, scheduler, steps=0)


def check_replica_settings(setup: Setup) -> list[str]:
    """Refuse settings that contradict `evaluate_replicas=true`, as the run with values would."""
    if setup.settings.evaluate_replicas and setup.algorithm.decentralised:
        check_own_models(setup.settings.evaluate_on, setup.algorithm)
    return []


def refuse_checkpoints(setup: Setup) -> list[str]:
    """Refuse checkpoints and injected faults."""
    reason = f"{_name_choice(setup, 'problem')} has fake tensors, and only a few of its steps are predicted"
    checkpoints.refuse_checkpoints(setup, reason)
    return []


def refuse_absences(setup: Setup) -> list[str]:
    """Refuse workers that leave and return."""
    absences.refuse_absences(setup, f"{_name_choice(setup, 'problem')} has only a few steps predicted")
    return []


def check_model(setup: Setup) -> list[str]:
    """Check the settings of the passes and of sparse tables, which need no dry run with values."""
    if not isinstance(setup.algorithm, GradientAlgorithm):
        return model.check_model(setup)
    return model.check_passes(setup.algorithm, setup.problem) + check_sparse_tables(setup)


def check_symmetry(setup: Setup) -> list[str]:
    """Refuse ranks that differ, if they would be simulated as one."""
    # With replicas or servers, ranks need not be symmetric: those that differ are all simulated.
    if not (make_program(setup).has_replicas or setup.num_servers):
        setup.machine.check_alike(setup.preflight.axes)
    return []


def warn_about_memory(setup: Setup) -> list[str]:
    """Return a warning if a prediction cannot tell whether the model fits."""
    if getattr(setup.hardware.known_settings.compute, "memory_bytes", None) is not None:
        return []
    return ["hardware.compute.memory_bytes=null: predictions are not checked for running out of memory"]


def drop_baseline(setup: Setup) -> Findings:
    """Refuse a tuned baseline, and leave out any other, since there is no loss to compare."""
    if setup.settings.baseline == "tuned":
        raise UserError(f"baseline=tuned cannot be set, since {describe_lack_of_losses(setup)}")
    return [replace(setup, settings=replace(setup.settings, baseline="none"))]


def describe_lack_of_losses(setup: Setup) -> str:
    """Return why a prediction cannot be tuned, with the command that searches its layouts."""
    return f"{_name_choice(setup, 'problem')} has fake tensors: use `{typed('plan')}`"


def _name_choice(setup: Setup, group: str) -> str:
    return f"{group}={setup.choices[group]}"


_REPLACEMENTS: dict[Check, list[Check]] = {
    sizes.check_simulated_ranks: [refuse_timed_as],  # one rank is simulated for many, so that limit does not hold
    hardware.check_launcher: [hardware.check_launcher, check_fake_tensors],
    algorithm.check_weights: [refuse_weights],
    streams.check_stream: [],
    budget.check_budget: [check_budget],
    sizes.check_steps: [check_micro_batches],
    schedule.check_scheduler: [check_scheduler],
    schedule.warn_about_vanished_rate: [],
    algorithm.check_evaluation_place: [check_replica_settings],
    checkpoints.check_checkpoint_settings: [refuse_checkpoints],
    absences.check_absences: [refuse_absences],
    streams.check_division: [],
    model.check_model: [check_model],
    global_state.check_global_variables: [],  # no step has values
    simulation_on_gpu.check_replicas_fit: [],
    settings.note_compiling: [check_symmetry, warn_about_memory],  # the summary says what a real run compiles
}
CHECKS = (*replace_entries(order.CHECKS, _REPLACEMENTS), drop_baseline)
