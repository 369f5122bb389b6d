"""Joins the snapshots of workers into models, and evaluates these off the clock.

The snapshots of one evaluation point are a `Point`. `join_snapshots` makes the run's model of them, and `Evaluator`
computes its metrics. Large snapshots are mapped from files, so they are read in chunks whose pages are then released.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import torch
from torch import nn

from harness.core.contract.observation import Observation
from harness.core.serialization.spool import release_pages
from harness.core.user_logs.logged import catch_logs
from harness.environment.cuda_switches import switched
from harness.environment.system import return_freed_memory
from harness.errors import summarize_error
from harness.inspection.eager import eager
from harness.problems.base import Problem
from harness.runner.data_turns import take_turn_to_use
from harness.state.attribute_values import encode_attributes
from harness.state.buffers import Buffers, joined_buffers, load_buffers_
from harness.state.kept_attributes import KeptAttributes, list_owners
from harness.state.parameters import flat_parameters, load_parameters_, trainable
from harness.state.random_streams import forked_generators

CPU = torch.device("cpu")
CHUNK = 2**17  # how many elements of the snapshots are joined at a time
SHORTEST_READ = 2**13  # in elements of one snapshot; with shorter reads, time grows with the square of the workers
ROUNDINGS = 2  # models count as equal if their relative distance is at most this many times the machine epsilon
FEWEST_AHEAD = 3  # the fewest models to evaluate in one pass, which takes as long as two or three passes for one

Point = list[Observation]  # the snapshots of one evaluation point: the run's model, or one from each worker


class Evaluator:
    """Loads snapshots into a problem's models, which are built once, and evaluates them.

    A GPU is shared with the workers, so its memory is given back after each evaluation. If an evaluation fails there,
    for lack of memory or in code that expects the CPU, it is repeated on the CPU, where all later ones run too.

    Args:
        cancellable: returns a context that another thread or a signal may end.
        show_note: tells the user that the evaluations have left the GPU.

    Attributes:
        folder: the run's folder, which keeps what metrics pass to `wandb.log`; None to discard that.
    """

    def __init__(
        self,
        problem: Problem,
        seed: int,
        device: torch.device = CPU,
        cancellable: Callable[[], AbstractContextManager[None]] = nullcontext,
        show_note: Callable[[str], None] = lambda text: None,
    ) -> None:
        self._problem = problem
        self._moved: Problem | None = None  # the problem with its data on the GPU, as long as that is borrowed
        self._is_borrowing = False
        self._show_note = show_note
        self._seed = seed
        self._device = device
        self._cancellable = cancellable
        self.folder: Path | None = None
        self._built: dict[tuple[int, int], tuple[nn.Module, dict[str, torch.Tensor]]] = {}  # see `_get_model`
        self._begun: dict[tuple, Callable[[], dict[str, float]]] = {}  # the evaluations that `look_ahead` has begun

    def models(self, seen: Observation) -> list[nn.Module]:
        """Return a snapshot's model, or the members of its ensemble, in eval mode. The next call reuses the modules."""
        rows = torch.atleast_2d(seen.parameters)  # (models, parameters)
        seeds = list(seen.buffers) if len(seen.buffers) == len(rows) else [self._seed] * len(rows)
        models = []
        for row, seed in enumerate(seeds):
            model, initial = self._get_model(seed, copy_number=seeds[:row].count(seed))
            load_parameters_(model, rows[row].to(self._device))
            changed = {name: buffer.to(self._device) for name, buffer in seen.buffers.get(seed, {}).items()}
            # Frozen parameters and attributes may change too. Save their initial values, for snapshots without changes.
            if frozen := changed.keys() - initial.keys():
                initial |= {name: value.detach().clone() for name, value in model.named_parameters() if name in frozen}
                initial |= {name: value.to(self._device) for name, value in encode_attributes(model, frozen).items()}
            load_buffers_(model, {**initial, **changed})
            models.append(model)
        return models

    def metrics(self, seen: Observation) -> dict[str, float]:
        """Return the metrics of a snapshot, and free the model's parameters afterwards."""
        finish = self._begun.pop(_identify_point(seen), None)
        if finish is not None:
            with _use_one_thread(), self._cancellable():
                return finish()
        if seen.metrics is not None:  # the workers have evaluated the model
            return dict(seen.metrics)
        with catch_logs(self.folder, None if seen.is_probe else seen.samples):
            return self._evaluate(lambda problem: self._evaluate_models(self.models(seen), problem))

    def test_final_model(self, seen: Observation) -> dict[str, float]:
        """Return the metrics of a snapshot on the whole test set."""
        with catch_logs():  # the last row has logged this model's pictures
            return self._evaluate(lambda problem: self._evaluate_models(self.models(seen), problem._copy_for_summary()))

    def look_ahead(self, coming: Sequence[Point]) -> None:
        """Begin to evaluate the next point and those after it, if the problem can do that in one pass over its data."""
        coming = coming[: self._problem.models_per_pass]
        if len(coming) < FEWEST_AHEAD or _identify_point(stamp_point(coming[0])) in self._begun:
            return
        snapshots = [snapshot for point in coming for snapshot in point]
        if any(snapshot.metrics is not None or snapshot.parameters.dim() > 1 for snapshot in snapshots):
            return  # the workers have evaluated these models, or they are ensembles
        flat_shape = (sum(shape.numel() for shape in self._problem.traits.shapes.values()),)
        dtype = getattr(torch, self._problem.dtype)
        with _use_one_thread(), self._cancellable():
            models = [join_snapshots(point)[0] for point in coming]
            if all(model.parameters.shape == flat_shape and model.parameters.dtype == dtype for model in models):
                begun = self._problem.begin_evaluations([model.parameters for model in models])
                self._begun = dict(zip(map(_identify_point, models), begun, strict=True))

    def initial_metrics(self, seeds: Sequence[int]) -> dict[str, float]:
        """Return the metrics of the initial model. With several seeds, the models form an ensemble."""

        def evaluate(problem: Problem) -> dict[str, float]:
            self._built.clear()
            models = [self._get_model(seed, seeds[:row].count(seed))[0] for row, seed in enumerate(seeds)]
            with catch_logs(self.folder, 0):
                return self._evaluate_models(models, problem)

        values = self._evaluate(evaluate)
        return_freed_memory()  # free the memory of the initial parameters
        return values

    @contextmanager
    def borrow_gpu(self) -> Iterator[None]:
        """Run a block of evaluations, and give the GPU's memory back only at its end."""
        if self._is_borrowing:
            yield
            return
        self._is_borrowing = True
        try:
            yield
        finally:
            self._is_borrowing = False
            self._release_gpu()

    def _release_gpu(self) -> None:
        """Free the data, the cached memory and a large model's frozen parameters, if the GPU has been used."""
        if self._moved is None:
            return
        self._moved = None
        if self._problem.is_large:
            self._built.clear()
        with suppress(RuntimeError):  # after a kernel has failed, every call of CUDA does
            torch.cuda.empty_cache()

    def _evaluate(self, evaluate: Callable[[Problem], dict[str, float]]) -> dict[str, float]:
        """Call a function that builds and evaluates models, with the problem on their device."""
        if self._device == CPU:
            return evaluate(self._problem)
        with self.borrow_gpu():
            try:
                torch.cuda.init()  # only then does a seed reach the GPU's generator
                if self._moved is None:
                    self._moved = self._problem.without_kernel().to(self._device)
                with switched(tf32=False):  # the metrics must not depend on the device beyond rounding
                    return evaluate(self._moved)
            except Exception as error:  # the user's code may raise anything
                if self._problem.dry_run_device != CPU:  # the model runs only on a GPU
                    raise
                reason = summarize_error(error)
            self._built.clear()
            self._device = CPU
            self._release_gpu()
        values = evaluate(self._problem)  # an error that is not the GPU's comes again here
        self._show_note(f"the model is evaluated on the CPU from now on, since that has failed on the GPU: {reason}")
        return values

    def _get_model(self, seed: int, copy_number: int) -> tuple[nn.Module, dict[str, torch.Tensor]]:
        """Return a model and its initial buffers. The seed decides frozen parameters and constant buffers.

        Members of an ensemble may share a seed. Each then gets a module of its own, by its `copy_number`.
        """
        if (seed, copy_number) not in self._built:
            model = self._problem.build_model(self._device, seed)
            model.eval()
            self._built[seed, copy_number] = model, {name: buffer.clone() for name, buffer in model.named_buffers()}
        return self._built[seed, copy_number]

    def _evaluate_models(self, models: Sequence[nn.Module], problem: Problem) -> dict[str, float]:
        """Return the metrics of a model or an ensemble. The random seed is fixed, so that the metrics repeat."""
        with (
            take_turn_to_use(problem),
            torch.no_grad(),
            eager(),
            _keep_attributes(models),
            forked_generators(self._seed),
            nullcontext() if problem.kernel is None else _use_one_thread(),
            self._cancellable(),  # entered last, so that cancelling never interrupts the other contexts' exits
        ):
            values = problem.evaluate(models[0]) if len(models) == 1 else _evaluate_ensemble(problem, models)
        # Free the parameters until the next snapshot is loaded. An expanded scalar keeps the shape, without the memory.
        for model in models:
            for parameter in trainable(model).values():
                parameter.data = parameter.new_zeros(()).expand(parameter.shape)
        return values


def _identify_point(snapshot: Observation) -> tuple:
    """Return a key that is equal for the stamp of a point and its joined model, and differs between points."""
    return snapshot.is_probe, snapshot.milestone, snapshot.samples, snapshot.host_s


def evaluate_snapshots(problem: Problem, seed: int, observations: Sequence[Observation]) -> list[dict[str, float]]:
    """Return the metrics of every snapshot. An ensemble is evaluated by its mean prediction."""
    return list(map(Evaluator(problem, seed).metrics, observations))


@contextmanager
def _keep_attributes(models: Sequence[nn.Module]) -> Iterator[None]:
    """Undo a block's changes to the models' attributes. A cache that it fills must not meet the next snapshot."""
    with ExitStack() as stack:
        for model in models:
            stack.enter_context(KeptAttributes(list_owners(model, "model"), tensors_too=False))
            for parameter in trainable(model).values():  # a snapshot has values for these, even if a pass freezes them
                stack.callback(parameter.requires_grad_, True)
            for module in model.modules():
                if isinstance(module._buffers, dict):  # TorchScript's tables are no dicts
                    stack.callback(module._buffers.update, dict(module._buffers))
                    stack.callback(module._buffers.clear)  # a cache may be a new buffer, or one that begins as None
        yield


@contextmanager
def _use_one_thread() -> Iterator[None]:
    """Run a block with one torch thread.

    With a native kernel, further threads have little to do. On a busy machine each operation would wait far longer for
    them to get a core than it takes to compute.
    """
    threads = torch.get_num_threads()
    torch.set_num_threads(1)
    try:
        yield
    finally:
        torch.set_num_threads(threads)


def _evaluate_ensemble(problem: Problem, models: Sequence[nn.Module]) -> dict[str, float]:
    """Return the metrics of the mean prediction, and the means of the members' own metrics."""
    if len(models) <= problem.models_per_pass:
        begun = problem.begin_evaluations([flat_parameters(model).cpu() for model in models])
        member_metrics = [finish() for finish in begun]
    else:
        member_metrics = [problem.evaluate(model) for model in models]
    means = {}
    for key in member_metrics[0]:
        means[f"ensemble/member_{key.replace('/', '_')}"] = fmean(metrics[key] for metrics in member_metrics)
    return problem.evaluate_ensemble(models) | means


def group_by_point(observations: Sequence[Observation], num_workers: int) -> list[Point]:
    """Group snapshots by their evaluation point. Points that lack the snapshot of some worker are left out."""
    common: list[Point] = []  # a snapshot of the run's common model is a point by itself
    by_milestone: dict[int, Point] = {}
    for snapshot in observations:
        if snapshot.member is None:
            common.append([snapshot])
        else:
            by_milestone.setdefault(snapshot.milestone, []).append(snapshot)
    return common + [point for _, point in sorted(by_milestone.items()) if len(point) == num_workers]


def stamp_point(point: Point) -> Observation:
    """Return one snapshot of a point, with the counts and times of the last worker and the bytes of all."""
    last = max(point, key=lambda snapshot: (snapshot.samples, -(snapshot.member or 0)))  # in a tie, the lowest rank
    time_s = max(snapshot.time_s for snapshot in point)
    host_s = max(snapshot.host_s for snapshot in point)
    sent_bytes = None if last.sent_bytes is None else sum(snapshot.sent_bytes or 0 for snapshot in point)
    return replace(last, time_s=time_s, host_s=host_s, member=None, part=None, sent_bytes=sent_bytes)


def add_in_flight(stamp: Observation) -> Observation:
    """Return a snapshot whose counts include the samples that other workers have processed and not yet counted."""
    updates = stamp.updates + round(stamp.in_flight * stamp.updates / max(1, stamp.samples))
    return replace(stamp, samples=stamp.samples + stamp.in_flight, updates=updates, in_flight=0)


def join_snapshots(point: Point) -> tuple[Observation, dict[str, float]]:
    """Return the run's model at an evaluation point, and its consensus distance.

    If every worker observes its own model, the run's model is their average. If every worker observes its part of a
    split model, the parts are joined, and then averaged over replicas. If a worker observes several models, in rows of
    one tensor, the models of all workers form an ensemble. An average has the time of the last worker.

    The consensus distance is 1/P sum_i |w_i - average|^2 (Koloskova et al., ICML 2020, section 3).
    """
    if point[0].member is None:  # the snapshot is of the run's common model already
        return point[0], {}
    alive = [snapshot for snapshot in point if not snapshot.has_died]
    snapshots = sorted(alive, key=lambda snapshot: snapshot.member or 0)  # `member` is the worker's rank
    parameters, spread = _combine_models(snapshots)
    return replace(stamp_point(snapshots), parameters=parameters, buffers=_combine_buffers(snapshots)), spread


def _join_shards(snapshots: Sequence[Observation]) -> tuple[torch.Tensor, dict[str, float]]:
    """Return the flat parameters joined from shards. With replicas, return their mean and consensus distance."""
    chunks: list[tuple[torch.Tensor, torch.Tensor]] = []  # indices in the flat model, and the values there
    for snapshot in snapshots:
        if snapshot.part is not None and len(snapshot.part):
            chunks += zip(snapshot.part.split(CHUNK), snapshot.parameters.split(CHUNK), strict=True)

    # Put all values in their places. Where shards overlap, the last one stays.
    length = 1 + max(int(_read_chunk(part).max()) for part, _ in chunks)
    _, first_values = chunks[0]
    whole = first_values.new_full((length,), torch.nan)
    for part, values in chunks:
        whole[_read_chunk(part)] = _read_chunk(values)
    if not snapshots[0].of_replica:
        return whole, {}

    # Average the replicas. Differences from one are summed, so that the mean of equal ones is exact, also in 16 bits.
    counts = torch.zeros(length, dtype=torch.int32)
    shift = torch.zeros(length, dtype=torch.promote_types(whole.dtype, torch.float32))
    for part, values in chunks:
        indices = _read_chunk(part)
        shift[indices] += _read_chunk(values).to(shift.dtype) - whole[indices]
        counts[indices] += 1
    mean = shift.div_(counts).add_(whole)

    distance = 0.0
    for part, values in chunks:
        indices = _read_chunk(part)
        distance += float(((_read_chunk(values) - mean[indices]).abs().double().square() / counts[indices]).sum())
    return mean.to(whole.dtype), {"stat/consensus_distance": distance}


def _read_chunk(chunk: torch.Tensor) -> torch.Tensor:
    """Return a copy of a chunk, and release its memory pages if it is mapped from a file."""
    copy = chunk.clone()
    release_pages(chunk)
    return copy


def _read_columns(snapshots: Sequence[Observation], width: int) -> Iterator[torch.Tensor]:
    """Yield consecutive slices of the workers' parameters, shape (workers, <= width)."""
    step = width * math.ceil(SHORTEST_READ / width)  # one read may serve several slices
    for start in range(0, len(snapshots[0].parameters), step):
        chunks = (_read_chunk(snapshot.parameters[start : start + step]) for snapshot in snapshots)
        yield from torch.stack(list(chunks)).split(width, dim=1)


def _combine_models(snapshots: Sequence[Observation]) -> tuple[torch.Tensor, dict[str, float]]:
    """Return the joined shards, the whole ensemble, or the average model with its consensus distance."""
    if snapshots[0].part is not None:  # each worker has a shard
        return _join_shards(snapshots)
    if snapshots[0].parameters.dim() == 2:  # each worker has some members of an ensemble
        return torch.cat([snapshot.parameters for snapshot in snapshots]), {}
    if not len(snapshots[-1].parameters):  # rank 0 has the common model, and the others have only their statistics
        return snapshots[0].parameters, {}

    average = torch.empty_like(snapshots[0].parameters)
    distances = torch.zeros(len(snapshots), dtype=torch.float64)
    width = max(1, CHUNK // len(snapshots))
    for mean, models in zip(average.split(width), _read_columns(snapshots, width), strict=False):
        mean.copy_(models.mean(dim=0))
        distances += (models - mean).double().square().sum(dim=1)

    # Rounding gives even equal models a small distance from their average, which is reported as 0.
    epsilon = min(torch.finfo(average.dtype).eps, torch.finfo(torch.float32).eps)
    rounding = ROUNDINGS * epsilon * float(average.norm())
    distance = float(distances.mean())
    are_equal = distance**0.5 <= rounding < math.inf
    return average, {"stat/consensus_distance": 0.0 if are_equal else distance}


def _combine_buffers(snapshots: Sequence[Observation]) -> dict[int, Buffers]:
    """Return the buffers of the run's model by seed; see `joined_buffers`."""
    first = snapshots[0]
    are_replicas = first.part is None or first.of_replica  # as opposed to the parts of one split model
    is_one_average = are_replicas and first.parameters.dim() == 1  # its workers may have different seeds
    by_seed: dict[int, list[Buffers]] = {}
    shard_sizes: dict[int, list[int | None]] = {}
    for snapshot in snapshots:
        for seed, buffers in snapshot.buffers.items():
            model_seed = next(iter(by_seed), seed) if is_one_average else seed
            by_seed.setdefault(model_seed, []).append(buffers)
            shard_sizes.setdefault(model_seed, []).append(snapshot.shard_size)
    statistics = {name: mean for snapshot in snapshots for name, mean in snapshot.statistics.items()}
    return {seed: joined_buffers(ranks, statistics, are_replicas, shard_sizes[seed]) for seed, ranks in by_seed.items()}
