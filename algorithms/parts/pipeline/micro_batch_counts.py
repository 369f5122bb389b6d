"""Checks the number of micro-batches, and suggests settings that keep fewer activations in memory."""

from itertools import count

from algorithms.parts.pipeline.schedules import GPipe, PipelineSchedule
from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from harness.errors import UserError
from harness.problems.base import Problem


def check_micro_batches(
    order: PipelineSchedule,
    num_workers: int,
    micro_batches: int,
    batch_size: int,
    names: SettingNames = ALGORITHM_NAMES,
) -> None:
    """Refuse a number of micro-batches that the schedule does not support, or that leaves some of them empty.

    The `UserError` names numbers that work.

    >>> from algorithms.parts.pipeline.schedules import Interleaved
    >>> check_micro_batches(Interleaved(2), num_workers=4, micro_batches=2, batch_size=3)
    Traceback (most recent call last):
    ...
    harness.errors.UserError: algorithm.micro_batches must be a multiple of 4, the number of workers in the pipeline, \
with pipeline_schedule=interleaved, and at most algorithm.batch_size=3, got 2: set algorithm.micro_batches=4 \
algorithm.batch_size=4
    """
    if order.fits(num_workers, micro_batches) and micro_batches <= batch_size:
        return
    # The error offers two fixes: the nearest smaller number that works, and the nearest one that is not smaller.
    next_fit = next(number for number in count(micro_batches) if order.fits(num_workers, number))
    most = min(micro_batches, batch_size)
    smaller_fits = [number for number in range(1, most + 1) if order.fits(num_workers, number)]
    fixes = [f"{names.prefix}.micro_batches={max(smaller_fits)}"] if smaller_fits else []
    settings_for_next_fit = [f"{names.prefix}.micro_batches={next_fit}"] if next_fit != micro_batches else []
    if next_fit > batch_size:
        settings_for_next_fit.append(f"algorithm.batch_size={next_fit}")
    fixes.append(" ".join(settings_for_next_fit))
    rule = f"must be {order.rule(num_workers)}, and at most algorithm.batch_size={batch_size}"
    raise UserError(f"{names.prefix}.micro_batches {rule}, got {micro_batches}: set {', or '.join(fixes)}")


def check_batch_norm(problem: Problem, micro_batches: int, batch_size: int) -> list[str]:
    """Refuse micro-batches that are too small for BatchNorm, and warn that buffers are updated for each of them."""
    if problem.traits.batch_norm is not None and batch_size < 2 * micro_batches:
        rule = f"BatchNorm layer {problem.traits.batch_norm} needs 2 samples in each of {micro_batches} micro-batches"
        raise UserError(f"{rule}, got algorithm.batch_size={batch_size}: set algorithm.batch_size={2 * micro_batches}")
    buffers = trace_of(problem).changed_buffers
    if buffers and micro_batches > 1:
        return [f"{buffers[0]} is updated for each micro-batch, as with algorithm.accumulate={micro_batches}"]
    return []


def suggest_fewer_activations(
    order: PipelineSchedule,
    num_workers: int,
    micro_batches: int,
    batch_size: int,
    names: SettingNames = ALGORITHM_NAMES,
) -> dict[str, float]:
    """Return settings that reduce a pipeline's activation memory, each with the factor of the reduction.

    >>> suggest_fewer_activations(GPipe(), num_workers=4, micro_batches=8, batch_size=8)
    {'algorithm/pipeline_schedule=one_f_one_b': 2.0}
    >>> from algorithms.parts.pipeline.schedules import OneFOneB
    >>> suggest_fewer_activations(OneFOneB(), num_workers=4, micro_batches=8, batch_size=32)
    {'algorithm.micro_batches=32': 4.0}
    """
    if isinstance(order, GPipe):
        saves_memory = micro_batches > num_workers  # GPipe holds all micro-batches, and 1F1B one for each worker
        return {f"{names.pipeline_schedule}=one_f_one_b": micro_batches / num_workers} if saves_memory else {}
    most = max((number for number in range(1, batch_size + 1) if order.fits(num_workers, number)), default=0)
    return {f"{names.prefix}.micro_batches={most}": most / micro_batches} if most > micro_batches else {}
