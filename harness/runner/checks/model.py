"""Refuses a model that the algorithm's settings cannot train. Errors name the setting, and the parameter or layer."""

from collections.abc import Collection, Mapping

import torch

from algorithms.parts.optimizers.built_in import Optimizer, stand_ins
from algorithms.parts.optimizers.parameter_groups import OWN_KEYS, selects
from algorithms.parts.optimizers.patterns import describe_idle_patterns
from algorithms.parts.sparse.optimizer import is_sparse_adam, make_dense_adam
from algorithms.parts.step.gradient import GradientAlgorithm, notes_of_passes
from harness.errors import UserError, guard_optional_check, require
from harness.inspection.own_generators import generators_in_use
from harness.inspection.traits import Traits
from harness.problems.base import Problem
from harness.problems.dry_runs import dry_run_model, first_samples
from harness.problems.single_samples import count_least_samples, try_collate_fn
from harness.runner.checks import refuse_new_run
from harness.runner.checks.loss import check_loss
from harness.runner.checks.sparse_tables import check_sparse_adam, check_sparse_tables
from harness.runner.setup import Setup
from harness.signatures import read_signature
from twinclock_imports.users_modules import is_ours


def check_model(setup: Setup) -> list[str]:
    """Run the model and the optimizers once, refuse what cannot train, and return warnings of one line each."""
    algorithm = setup.algorithm
    problem = setup.problem
    if not isinstance(algorithm, GradientAlgorithm):
        return [] if problem.kernel or algorithm.compared_with == "nothing" else check_loss(setup)
    notes = check_passes(algorithm, problem)
    if algorithm.releases_gil(problem):
        return notes + check_sparse_tables(setup)
    traits = problem.traits  # what a dry run has shown about the model
    notes += [*_check_parameters(traits), *_warn_about_generators(problem)]
    _check_sync_batch_norm(setup)
    notes += check_loss(setup)
    if setup.may_pass_one_sample:
        try_collate_fn(problem)
    if count_least_samples(problem) > 1:  # each forward pass of a step needs more than one sample
        batch_size = algorithm.count_batch_samples(problem)
        least = count_least_samples(problem) * algorithm.accumulate
        reason = f"the BatchNorm layer {traits.batch_norm} needs 2 samples in a forward pass"
        if traits.batch_norm is None:
            least *= algorithm.known_settings.micro_batches
            reason = "the model, loss or collate_fn fails on one sample, as .squeeze() may"
        require(batch_size >= least, "algorithm.batch_size", f"must be at least {least}, as {reason}", batch_size)
    for name, optimizer in vars(algorithm).items():
        if isinstance(optimizer, Optimizer) and not optimizer.is_plain:
            for sentence in describe_idle_patterns(f"algorithm.{name}", optimizer, problem):
                notes += refuse_new_run(setup, sentence, since=(0, 24))
            notes += _check_optimizer(f"algorithm.{name}", optimizer, traits.shapes, traits.sparse)
            _check_modes(setup, name, optimizer)
    return notes + check_sparse_tables(setup)


def check_passes(algorithm: GradientAlgorithm, problem: Problem) -> list[str]:
    """Refuse an autocast that has no effect, and return the notes on the micro-batches. The model is not run."""
    rule = "must be null with problem.dtype=float64, which torch.autocast leaves as it is"
    require(algorithm.autocast is None or problem.dtype != "float64", "algorithm.autocast", rule, algorithm.autocast)
    return notes_of_passes(algorithm.accumulate, algorithm.count_batch_samples(problem))


def _check_modes(setup: Setup, name: str, optimizer: Optimizer) -> None:
    """Refuse a schedule-free optimizer in `algorithm.<name>` if the run would not evaluate its `eval()` weights."""
    algorithm = setup.algorithm
    is_evaluated = algorithm.observes_optimizer and optimizer is algorithm.known_settings.optimizer
    if not is_evaluated and optimizer.bind(stand_ins(setup.problem.traits.shapes), 1e-3).has_modes:
        cause = f"algorithm={setup.choices['algorithm']} evaluates other weights than this optimizer has"
        fix = "use another optimizer, or an algorithm such as ddp, fsdp or pipeline"
        if optimizer.is_per_tensor:
            fix += "; zero1 takes it without per_tensor=true"
        raise UserError(f"algorithm.{name} has train() and eval(), as schedule-free optimizers do, and {cause}: {fix}")


def _check_sync_batch_norm(setup: Setup) -> None:
    """Refuse `SyncBatchNorm` without GPUs, and where its collectives would wait for ranks that do not call them."""
    _, num_batches = setup.preflight.batch_of(0, setup.num_workers)
    is_data_parallel = num_batches == setup.num_workers  # each worker has a batch of its own
    works = setup.hardware.device_per_rank and setup.algorithm.synchronous and is_data_parallel
    for name in setup.problem.traits.sync_batch_norms:
        if setup.algorithm.servers() or (setup.num_workers > 1 and not works):
            needs = "real GPUs that all make the same forward passes"
            raise UserError(f"the SyncBatchNorm layer {name} needs {needs}: use BatchNorm, or ddp on hardware=gpus")


def _warn_about_generators(problem: Problem) -> list[str]:
    """Warn if a user's problem has its own random generator, which simulated ranks share and real ones copy."""

    def forward() -> None:
        with dry_run_model(problem) as model:
            problem.loss(model, first_samples(problem))

    generators = []
    if not is_ours(type(problem).__module__):
        with guard_optional_check():
            generators = generators_in_use((problem,), forward)
    if not generators:
        return []
    effect = "so real workers all draw the same numbers, and simulated workers draw different ones"
    return [f"{type(problem).__name__} draws from a generator of its own, {effect}: use torch's or numpy's global one"]


def _check_parameters(traits: Traits) -> list[str]:
    """Refuse a model that replaces a parameter or a gradient, and warn if a parameter loses its memory format."""
    if traits.replaced:
        name = traits.replaced[0]
        fix = "create it with the model, and write `weight.data.copy_(new)` in place of `weight.data = new`"
        raise UserError(f"the forward pass replaces the parameter {name}, so the optimizer would miss it: {fix}")
    if traits.cleared:
        fix = "call no `zero_grad` there, and take inner gradients with torch.autograd.grad"
        raise UserError(f"the loss replaces the gradient of {traits.cleared[0]}, so the optimizer would miss it: {fix}")
    if traits.strided:  # the parameters that are not contiguous
        fix = "for channels_last, convert the inputs in the model's forward"
        return [f"the parameter {traits.strided[0]} loses its memory format and trains contiguous: {fix}"]
    return []


def _check_optimizer(
    field: str, optimizer: Optimizer, shapes: Mapping[str, torch.Size], tables: Collection[str] = ()
) -> list[str]:
    """Refuse an optimizer that cannot take these parameters, and warn of empty groups. `tables` are the sparse ones."""
    if is_sparse_adam(optimizer):
        check_sparse_adam(field, optimizer, shapes, tables)
    torch_optimizers = _try_optimizer(field, optimizer, shapes)
    if is_sparse_adam(optimizer):
        torch_optimizers += _try_optimizer(field, make_dense_adam(optimizer), shapes)  # for the dense parameters
    for torch_optimizer in torch_optimizers:
        closure = read_signature(torch_optimizer.step).parameters.get("closure")
        if closure is not None and closure.default is closure.empty:  # the argument is required
            fix = "use one such as torch.optim.Adam"
            raise UserError(f"{field} is {type(torch_optimizer).__name__}, which needs a closure: {fix}")
    torch_keys = {key for torch_optimizer in torch_optimizers for key in torch_optimizer.defaults}
    valid_keys = [*OWN_KEYS, *sorted(torch_keys - {"lr"})]  # a group has our keys, such as lr_scale, and torch's
    notes = []
    unselected = dict(shapes)
    for number, group in enumerate(optimizer.groups):
        for key in group:
            require(key in valid_keys, f"{field}.groups", f"must have only the keys {', '.join(valid_keys)}", key)
        # Each parameter belongs to the first group that selects it.
        selected = [unselected.pop(name) for name in list(unselected) if selects(group, name, unselected[name])]
        if not selected:
            names = ", ".join(list(shapes)[:3])
            notes.append(f"{field}.groups[{number}]={group} selects no parameter; their names are like {names}")
    return notes


def _try_optimizer(field: str, optimizer: Optimizer, shapes: Mapping[str, torch.Size]) -> list[torch.optim.Optimizer]:
    """Build torch's optimizers over placeholder parameters of these shapes, which take no memory."""
    parameters = stand_ins(shapes)

    def takes(name: str) -> bool:
        try:
            optimizer.bind({name: parameters[name]}, 1e-3)
        except TypeError, ValueError:
            return False
        return True

    try:
        return list(optimizer.bind(parameters, 1e-3).optimizers)
    except (TypeError, ValueError) as error:
        refused = [name for name in parameters if not takes(name)]
        if 0 < len(refused) < len(parameters):
            fix = "use algorithm/optimizer=muon" if "Muon" in str(error) else "freeze it, or change its group"
            raise UserError(f"{field} cannot take the parameter {refused[0]} ({error}): {fix}") from error
        raise UserError(f"{field} cannot be made ({error}): correct its settings") from error
