"""Refuses settings, problems and initial weights that the algorithm cannot train with."""

import copy
from dataclasses import replace

from algorithms.parts.optimizers.embeddings import name_embeddings
from harness.errors import Unfit, UserError, require
from harness.problems.base import Problem
from harness.runner.checks import Findings
from harness.runner.program.evaluation_place import evaluates_on_workers
from harness.runner.setup import Setup
from harness.settings.options import names_of
from harness.state.parts import find_users_parts


def ask_algorithm(setup: Setup) -> list[str]:
    """Let the algorithm refuse the run. If it cannot train the problem, name the problems that it can train."""
    try:
        setup.machine.check_size()
        _ = setup.preflight  # this runs the algorithm's own checks
    except Unfit as reason:
        pair = f"algorithm={setup.choices['algorithm']} cannot do problem={setup.choices['problem']}"
        trainable = names_of("problem", lambda problem: _can_train(setup, problem))
        raise UserError(f"{pair}: {reason}: use problem={trainable}") from reason
    except UserError as error:
        raise UserError(setup.hardware.in_its_words(str(error))) from error
    return []


def _can_train(setup: Setup, problem: Problem) -> bool:
    """Return whether the algorithm can train a problem here, perhaps with other settings."""
    for num_workers in (setup.num_workers, 1):  # a problem that is refused for the run's workers may work with one
        try:
            setup.algorithm.preflight(problem, num_workers, setup.settings.budget.epochs or 1.0)
            break
        except Unfit:  # no setting would help
            return False
        except UserError as error:
            if error.field.startswith(("algorithm.", "hardware.")):
                break  # only a setting is refused, and not the problem
            if num_workers == 1:
                return False
    if problem.runs_user_code:
        _ = problem.traits  # this raises if the model or its data cannot be made
    return not problem.is_fake or not setup.hardware.why_no_fake_tensors


def check_weights(setup: Setup) -> list[str]:
    """Refuse initial weights that do not fit the model, or that would be ignored."""
    path = setup.settings.weights.load
    if path is None:
        return []
    rule = f"must be null with algorithm={setup.choices['algorithm']}, which starts from zeros"
    require(not setup.algorithm.starts_from_zeros, "weights.load", rule, path)
    _ = setup.problem.model_facts  # this loads the weights
    return []


def name_embeddings_for_muon(setup: Setup) -> Findings:
    """Tell Muon which parameters are embeddings, since it leaves those to AdamW."""
    return [replace(setup, algorithm=name_embeddings(setup.algorithm, setup.problem))]


def check_evaluation_place(setup: Setup) -> list[str]:
    """Refuse `evaluate_on=workers` if the workers cannot evaluate the model."""
    evaluates_on_workers(setup)  # called only for its refusal
    return []


def list_algorithm_notes(setup: Setup) -> list[str]:
    """Return the notes of the algorithm's own `preflight`."""
    return list(setup.preflight.notes)


def note_shared_parts(setup: Setup) -> list[str]:
    """Return a note for each of the user's parts of the algorithm that cannot be copied for each run and rank."""
    notes = []
    for path, part in find_users_parts(setup.algorithm).items():
        try:
            copy.deepcopy(part)
        except Exception as error:
            reason = f"{type(part).__name__} of {path} cannot be copied ({type(error).__name__}: {error})"
            fix = "keep no state in it, or give it a method __deepcopy__"
            notes.append(f"{reason}, so the baselines and all simulated ranks share it: {fix}")
    return notes
