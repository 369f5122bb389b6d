"""Describes a run and its baseline to the ladder (`harness/tuning/ladder.py`), for a search and for a tuning."""

from collections.abc import Hashable
from dataclasses import replace

from algorithms.parts.combining.rules import find_combining
from algorithms.parts.compression.compressor import has_lossy_compression
from algorithms.parts.optimizers.torch_schedulers import Scheduler, TorchSchedule
from harness.budget import USUAL_EPOCHS
from harness.runner.defaults.batch import count_global_batch
from harness.runner.defaults.rate import count_stale_updates
from harness.runner.program.making import may_data_differ
from harness.runner.setup import Setup
from harness.target import LOSS, Target
from harness.tuning.ladder import Kinship, Question
from harness.tuning.level import TEST_LOSS, FirstRung
from harness.tuning.trials import BATCH, Settings


def pose_baseline_question(baseline: Setup, case: Hashable, cheap_case: Hashable) -> Question:
    """Return the question of a sequential baseline. It searches its batch too, unless it runs a native kernel."""
    num_samples = baseline.problem.num_samples
    batch = min(baseline.step_samples, num_samples)
    others = () if runs_kernel(baseline) else ((BATCH, batch),)
    question = Question(
        case, cheap_case, baseline.algorithm.learning_rate, others, batch, compute_step_epochs(baseline),
        count_budget_epochs(baseline),
    )  # fmt: skip
    return replace(question, most_batch=num_samples, kinship="equal")


def pose_row_question(
    setup: Setup, baseline: Setup, case: Hashable, cheap_case: Hashable, others: Settings = ()
) -> Question:
    """Return the question of a run, which searches the settings `others` besides its rate."""
    algorithm = setup.algorithm
    batch = algorithm.count_batch_samples(setup.problem)
    num_batches = count_global_batch(setup) / batch
    return Question(
        case,
        cheap_case,
        algorithm.learning_rate,
        others,
        batch,
        compute_step_epochs(setup),
        count_budget_epochs(setup),
        least_batch=1 if setup.problem.kernel is None else 2,  # a batch of 1 selects the kernel, with another baseline
        most_batch=setup.problem.num_samples,
        kinship=_find_kinship(setup, baseline, others),
        num_batches=num_batches,
        stale_updates=1 if runs_kernel(setup) else count_stale_updates(setup),  # a kernel's updates are sparse
    )


def make_start(question: Question, target: Target) -> FirstRung:
    """Return the first rung of a baseline's ladder."""
    return FirstRung(question.cheap_case, question.others, target, question.rate, question.epochs, question.step_epochs)


def _find_kinship(setup: Setup, baseline: Setup, others: Settings) -> Kinship:
    """Return how a run relates to one worker with its global batch, by what its algorithm declares."""
    algorithm = setup.algorithm
    settings = algorithm.known_settings
    if runs_kernel(setup) != runs_kernel(baseline) or settings.optimizer not in (None, _get_optimizer(baseline)):
        return "foreign"
    is_exact = find_combining(algorithm).is_mean and not has_lossy_compression(algorithm)
    takes_plain_steps = algorithm.reshards and algorithm.is_sgd and is_exact and not settings.linear_scaling
    has_own_settings = any(key != BATCH for key, _ in others)
    return "equal" if takes_plain_steps and not (may_data_differ(setup) or has_own_settings) else "similar"


def _get_optimizer(setup: Setup) -> object:
    return setup.algorithm.known_settings.optimizer


def runs_kernel(setup: Setup) -> bool:
    """Return whether a run's inner loop is the native kernel of its problem."""
    return setup.algorithm.releases_gil(setup.problem)


def compute_step_epochs(setup: Setup) -> float:
    """Return the epochs between two possible snapshots of the model."""
    return setup.stride / setup.problem.num_samples


def count_budget_epochs(setup: Setup) -> float:
    """Return the epochs of a run's budget; the usual ones if it has no limit of samples."""
    return setup.epochs if setup.settings.budget.limits_samples else USUAL_EPOCHS


def list_target_metrics(setup: Setup) -> list[str]:
    """Return the metrics on which a run may take its target, the preferred one first."""
    return [TEST_LOSS, LOSS] if "target.metric" in setup.open_settings else [setup.settings.target.metric]


def has_ignored_rate(setup: Setup) -> bool:
    """Return whether a run's scheduler sets the same rates whatever `algorithm.learning_rate` is."""
    schedule = setup.algorithm.known_settings.schedule
    if not isinstance(schedule, TorchSchedule):
        return False
    scheduled_rates = []
    for rate in (0.5, 2.0**-10):  # powers of 2, so that multiplying by them does not round
        algorithm = replace(setup.algorithm, learning_rate=rate)
        scheduler = Scheduler(schedule, algorithm, setup.problem, setup.update_samples, setup.budget_samples)
        groups = [*scheduler.rate(0).groups, *scheduler.rate(min(2, scheduler.steps) * scheduler.interval).groups]
        scheduled_rates.append([rate * group.factor for group in groups])
    return scheduled_rates[0] == scheduled_rates[1] and any(scheduled_rates[0])
