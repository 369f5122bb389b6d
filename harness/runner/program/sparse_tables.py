"""Decides whether the gradients of sparse embedding tables stay sparse in a run, and says why if they do not."""

from algorithms.parts.optimizers.torch_schedulers import Scheduler, TorchSchedule
from algorithms.parts.replica.inner import SingleWorker
from algorithms.parts.sparse.optimizer import is_sparse_adam, updates_only_given_rows
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.runner.setup import Setup

_OPTIMIZERS = "use SGD, torch.optim.Adagrad or torch.optim.SparseAdam, without momentum or weight decay on the table"


def find_sparse_tables(setup: Setup) -> tuple[str, ...]:
    """Return the names of the parameters whose gradients stay sparse in this run."""
    if not (setup.algorithm.supports_sparse_gradients and may_have_tables(setup)):
        return ()
    tables = setup.problem.traits.sparse
    return tables if tables and not explain_dense_gradients(setup) else ()


def may_have_tables(setup: Setup) -> bool:
    """Return whether autograd trains a user's model. Only such a model can have sparse tables."""
    is_by_autograd = isinstance(setup.algorithm, GradientAlgorithm) and not setup.algorithm.releases_gil(setup.problem)
    return setup.problem.runs_user_code and is_by_autograd


def explain_dense_gradients(setup: Setup) -> str:
    """Return why a run needs dense gradients, and the fix; "" if it does not need them."""
    algorithm = setup.algorithm
    assert isinstance(algorithm, GradientAlgorithm)
    if not algorithm.supports_sparse_gradients:
        fix = "use algorithm=all_reduce|ddp|hogwild|parameter_server|sgd"
        if not algorithm.is_built_in:
            fix += ", or let its class declare supports_sparse_gradients = True (docs/guides/algorithms.md)"
        return f"algorithm={setup.choices['algorithm']} needs dense gradients: {fix}"
    if setup.timed_as is not None:
        return "timed_as scales the messages of dense gradients: leave it out to time this model"
    if algorithm.why_dense_gradients:
        return algorithm.why_dense_gradients
    if not isinstance(algorithm.known_settings.inner, SingleWorker | None):
        return "a replica of several workers needs dense gradients: use algorithm/inner=none"
    if algorithm.needs_shared_memory and setup.hardware.has_gpus:
        return "a GPU copies the whole shared model: use CPUs, or algorithm=parameter_server"
    return "" if _updates_only_touched_rows(setup) else f"algorithm/optimizer needs dense gradients: {_OPTIMIZERS}"


def _updates_only_touched_rows(setup: Setup) -> bool:
    """Return whether the optimizer, with its schedule, changes only those rows of a table that have a gradient."""
    algorithm = setup.algorithm
    problem = setup.problem
    optimizer = algorithm.known_settings.optimizer
    schedule = algorithm.known_settings.schedule
    if optimizer is None or optimizer.is_plain:
        return True
    if algorithm.servers() and not (optimizer.is_elementwise or is_sparse_adam(optimizer)):
        return False  # it might change other rows after the dry run, which the servers would never send
    learning_rate = algorithm.learning_rate
    if isinstance(schedule, TorchSchedule):
        scheduler = Scheduler(schedule, algorithm, problem, setup.update_samples, setup.budget_samples)
        learning_rate *= scheduler.rate(scheduler.interval)  # the first step's rate may be 0
    return updates_only_given_rows(optimizer, problem.traits.shapes, problem.traits.sparse, learning_rate)
