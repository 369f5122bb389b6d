"""Evaluates and saves a run's model on its workers, between two steps. All workers call each method together.

The model that is evaluated is not the one that trains. It is built on meta, and its parameters are lazy: each is
gathered when a module needs it, and freed afterwards. So one mechanism serves every layout, an evaluation computes
what the unsplit model computes, and it changes nothing that training uses.

Each forward pass moves the whole model once, and that traffic counts in no metric. Workers that may run ahead of
others, as under gossip, lose their lead at each evaluation. The initial model is evaluated with the first point.

All workers divide the samples if the problem `shares_evaluation`. Otherwise rank 0 computes, on its CPU unless the
problem `evaluates_on_device`. A user's `evaluate` may copy parameters and write into them, but a write through a view
is lost. During it `torch.distributed.is_initialized()` is false, so that torchmetrics waits for no other rank.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property, lru_cache, partial
from itertools import chain
from pathlib import Path
from threading import get_ident

import torch
import torch.distributed as dist
from torch import nn

from harness.core.contract.place import Place
from harness.core.evaluation.final_weights import write_models
from harness.core.evaluation.gathering import Gathering, Shards, from_all_workers
from harness.environment.patching import patch
from harness.environment.whole_files import add_files
from harness.errors import UserError
from harness.inspection.eager import eager
from harness.problems.base import Problem
from harness.problems.evaluation.share import EvaluationShare
from harness.problems.on_meta import on_meta
from harness.state.buffers import Buffers, joined_buffers, load_buffers_
from harness.state.deferred.model import OnMeta, replace_parameters_
from harness.state.lazy_tensors import make_lazy_, read_for_forward
from harness.state.parameters import layout_of, trainable
from harness.state.pieces import Piece
from harness.state.random_streams import forked_generators

CPU = torch.device("cpu")
Metrics = dict[str, float]


class WorkerEvaluator:
    """One worker's part in the evaluations of a run. Only the metrics that rank 0 returns are used.

    Args:
        batch_size: the number of samples in a training forward pass.
        should_stop: returns whether the run is asked to save a checkpoint and end.
    """

    def __init__(
        self, place: Place, problem: Problem, seed: int, batch_size: int, should_stop: Callable[[], bool]
    ) -> None:
        self._place = place
        self._seed = seed
        self._batch_size = batch_size
        self._should_stop = should_stop
        stays_on_cpu = not problem.evaluates_on_device and problem.dry_run_device.type == "cpu"
        self._device = CPU if stays_on_cpu else place.device
        self._problem = problem if self._device == place.device else problem.to(CPU)

    def whole_shards(self, vector: torch.Tensor) -> Shards:
        """Split the flat vector of an unsharded model into named parameters, each as a single piece."""
        layout = layout_of(self._initial.model, len(vector))
        return {slot.name: [Piece((0,) * len(slot.shape), slot.view(vector))] for slot in layout}

    def averaged(self, shards: Shards) -> tuple[Shards, Metrics]:
        """Return this worker's shards of the mean of all replicas, and the replicas' consensus distance."""
        means, distance = Gathering(self._place, self._widen_templates(shards), shards, self._device).averaged()
        return means, {"stat/consensus_distance": distance}

    def buffers(self, changed: Buffers, are_replicas: bool, shard_size: int | None = None) -> Buffers:
        """Return the buffers of the run's model, given those that this worker has changed; see `joined_buffers`."""
        shard_sizes = torch.zeros(self._place.num_workers, dtype=torch.int64)
        if shard_size is not None:
            shard_sizes[self._place.rank] = shard_size
            self._place.all_reduce_aside(shard_sizes, dist.ReduceOp.SUM)
        of_workers = from_all_workers(self._place, changed)
        statistics = self._problem.traits.statistics if any(of_workers) else {}
        return joined_buffers(of_workers, statistics, are_replicas, shard_sizes.tolist())

    def initial_metrics(self, is_last: bool) -> Metrics:
        """Return the metrics of the initial model. Each worker initialises some of the parameters again."""
        names = list(self._likes)[self._place.rank :: self._place.num_workers]
        shards = {name: [Piece((0,) * self._likes[name].dim(), self._initial.initial(name))] for name in names}
        return self.metrics(shards, {}, is_last)

    def metrics(self, shards: Shards, buffers: Buffers, is_last: bool) -> Metrics:
        """Return the result of `problem.evaluate` for the model that all workers' shards form.

        Raises:
            Abandoned: if the run is asked to stop during an evaluation other than its last.
        """
        return self._evaluate(self._problem, shards, buffers, (lambda: False) if is_last else self._should_stop)

    def test_final_model(self, shards: Shards, buffers: Buffers) -> Metrics | str:
        """Return the metrics on the whole test set, or the text of the error that a further sample has caused."""
        try:
            return self._evaluate(self._problem._copy_for_summary(), shards, buffers, lambda: False)
        except Exception as error:
            if self._problem.shares_evaluation and not isinstance(error, UserError):  # others may not have this error
                raise
            Gathering(self._place, self._likes, shards, self._device).finish()
            return f"{type(error).__name__}: {error}"

    def _evaluate(self, problem: Problem, shards: Shards, buffers: Buffers, should_stop: Callable[[], bool]) -> Metrics:
        gathering = Gathering(self._place, self._likes, shards, self._device, should_stop)
        rank = self._place.rank
        metrics = {}
        share = EvaluationShare(self._batch_size)  # all batches
        if self._problem.shares_evaluation:
            share = EvaluationShare(self._batch_size, rank, self._place.num_workers, gathering.summed)
        if rank == 0 or self._problem.shares_evaluation:
            lazy_model = self._build_lazy_model(gathering, buffers, is_saved=False)
            with lazy_model as model, read_for_forward(model), share.active():
                metrics = problem.evaluate(model)
        gathering.finish()
        return {key: float(value) for key, value in metrics.items()}

    def save(self, shards: Shards, buffers: Buffers, folder: Path) -> None:
        """Let rank 0 write the model into the run's folder, one parameter after the other."""
        gathering = Gathering(self._place, self._widen_templates(shards), shards, self._device)
        if self._place.rank == 0:
            with self._build_lazy_model(gathering, buffers, is_saved=True) as model:
                add_files(folder, partial(write_models, self._problem, [model], buffers, folder))
        gathering.finish()

    @cached_property
    def _initial(self) -> OnMeta:  # the model on meta, which can compute the initial values of each parameter
        return on_meta(self._problem, self._seed, CPU)

    @cached_property
    def _likes(self) -> dict[str, torch.Tensor]:
        """A meta tensor with the shape and dtype of each trainable parameter, by name."""
        return {name: parameter.detach() for name, parameter in trainable(self._initial.model).items()}

    def _widen_templates(self, shards: Shards) -> dict[str, torch.Tensor]:
        """Return `_likes`, with float32 for 16 bits if any shard is float32, so that master weights are not rounded."""
        pieces = chain.from_iterable(shards.values())
        num_masters = torch.tensor([sum(piece.values.dtype == torch.float32 for piece in pieces)])
        self._place.all_reduce_aside(num_masters, dist.ReduceOp.SUM)
        if not num_masters:
            return dict(self._likes)
        widened = {name: template.float() for name, template in self._likes.items() if template.itemsize == 2}
        return self._likes | widened

    @contextmanager
    def _build_lazy_model(self, gathering: Gathering, buffers: Buffers, is_saved: bool) -> Iterator[nn.Module]:
        """Yield a new model in eval mode, with freshly seeded random generators. The worker's are restored after.

        A model that `is_saved` is on the CPU, and `postpones` operators: their results are lazy tensors too.
        """
        device = CPU if is_saved else self._device

        def read(name: str) -> torch.Tensor:
            is_trainable = name in self._likes  # a frozen parameter still has its initial values
            return (gathering.whole(name) if is_trainable else self._initial.initial(name)).to(device)

        with _hide_other_ranks():
            model = on_meta(self._problem, self._seed, device).model
            replace_parameters_(model, lambda name, _: gathering.likes.get(name))  # their dtypes may have been widened
            # Saving caches the last read, since a file may store a parameter as several tensors, e.g. one per expert.
            source = lru_cache(1)(read) if is_saved else read
            make_lazy_(model, device, source, postpones=is_saved)
            model.eval()  # only now, since `eval` of transformers refuses meta tensors
            if is_saved:  # discard changes that `eval` made to weights, such as loralib's merge of adapters
                make_lazy_(model, device, source, postpones=True)
            load_buffers_(model, {name: buffer.to(device) for name, buffer in buffers.items()})
            with torch.no_grad(), torch.autocast(device.type, enabled=False), eager(), forked_generators(self._seed):
                yield model


@contextmanager
def _hide_other_ranks() -> Iterator[None]:
    """Run a block in which `dist.is_initialized()` is false in this thread, as it is in the main process.

    Otherwise torchmetrics, or a loss that gathers its negatives, would wait for ranks that do not evaluate.
    """
    thread = get_ident()
    original = dist.is_initialized

    def is_initialized() -> bool:
        is_block_running = dist.is_initialized is not original  # code may keep this function, and call it later
        return False if get_ident() == thread and is_block_running else original()

    with patch(dist, "is_initialized", is_initialized):
        yield
