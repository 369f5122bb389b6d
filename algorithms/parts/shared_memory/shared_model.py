"""The settings of all algorithms on a shared model: how it is shared, updated and stored.

These settings can be combined with every method: SGD, SVRG, coordinate descent and Langevin dynamics.
"""

from dataclasses import dataclass
from functools import partial
from typing import ClassVar, override

import torch

from algorithms.base import Algorithm, Preflight, Takes
from algorithms.flat import flat_parameters
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.shared_memory.kernel_loop import run_kernel
from algorithms.parts.shared_memory.layout import Layout, LayoutName, find_hot_coordinates, laid_out, parameters_of
from algorithms.parts.shared_memory.precision import Precision, encode
from algorithms.parts.shared_memory.replicas import (
    HotReplica,
    Merged,
    Merging,
    Shared,
    SharedModelCopy,
    Sharing,
    as_it_is,
)
from algorithms.parts.shared_memory.shared_optimizer import check_shareable
from harness.core.worker import Worker
from harness.errors import UserError, require
from harness.kernels.access import Access, Locking, lock_words, open_mutex
from harness.kernels.base import Kernel, Model, SplitModel
from harness.problems.base import Problem
from harness.rules import Count, NonNegative, Positive


@dataclass(frozen=True)
class SharedModelAlgorithm(Algorithm):
    """Workers that update one model, or replicas of it that are merged.

    Args:
        schedule: the learning rate schedule.
        sharing: whether workers share one model or have replicas (algorithms/parts/shared_memory/replicas.py).
        merge: how replicas are merged.
        merge_every: the number of samples that a worker processes between two merges.
        hot_coordinates: the number of coordinates that `hot_replica` replicates.
        locking: how updates are protected from each other (harness/kernels/access.py).
        layout: the order of the model in memory (algorithms/parts/shared_memory/layout.py).
        precision: the dtype of a shared model; bfloat16 and int8 are rounded at random.
        quantum: the quantization scale of an int8 model.
        gradient_delay_s: the time by which every gradient of a kernel is artificially delayed.
    """

    synchronous: ClassVar[bool] = False
    needs_shared_memory: ClassVar[bool] = True
    takes: ClassVar[Takes] = "samples"
    why_full: ClassVar[str] = ""  # why the model must not be quantized; empty if it may be
    why_summed: ClassVar[str] = ""  # why replicas must not be averaged; empty if they may be

    schedule: Schedule
    sharing: Sharing
    merge: Merging
    merge_every: Count
    hot_coordinates: Count
    locking: Locking
    layout: LayoutName
    precision: Precision
    quantum: Positive
    gradient_delay_s: NonNegative

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.why_full:
            require(self.precision == "full", "algorithm.precision", f"must be full: {self.why_full}", self.precision)
        if self.sharing != "shared":
            averaged = self.merge == "average"
            rule = f"must be delta_sum or ring: {self.why_summed}"
            require(not (self.why_summed and averaged), "algorithm.merge", rule, self.merge)
            rule = f"must be full with algorithm.sharing={self.sharing}: quantized replicas cannot be merged"
            require(self.precision == "full", "algorithm.precision", rule, self.precision)
        if self.precision != "full":
            rule = f"must not be atomic with algorithm.precision={self.precision}: cores add only floats atomically"
            require(self.locking != "atomic", "algorithm.locking", rule, self.locking)

    @override
    def releases_gil(self, problem: Problem) -> bool:
        """Return whether a native kernel takes the steps. Otherwise torch does."""
        return self.batch_size == 1 and problem.kernel is not None

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        if self.releases_gil(problem):
            assert problem.kernel is not None
            rule = "must be as_given, as this kernel's coordinates cannot be renumbered"
            is_possible = self.layout == "as_given" or self._can_renumber(problem.kernel)
            require(is_possible, "algorithm.layout", rule, self.layout)
            return Preflight(notes=self._note_full_replication(problem.kernel), unused=self._find_unused_settings())
        rule = "needs a native kernel (algorithm.batch_size=1, and a problem that has one, on CPUs)"
        without_kernel: dict[str, tuple] = {  # the values that each setting may have if torch takes the steps
            "sharing": ("shared", "replica_per_worker", "replica_per_node"),
            "precision": ("full",),
            "gradient_delay_s": (0,),
            "layout": ("as_given",),
            "locking": ("none", "global_mutex"),
        }
        for name, allowed in without_kernel.items():
            value = getattr(self, name)
            if value not in allowed:
                field = f"algorithm.{name}"
                raise UserError(f"{field}={value} {rule}: set {field}={'|'.join(map(str, allowed))}", field)
        return Preflight(unused=self._find_unused_settings())

    @override
    def suggest_steadier_settings(self) -> list[str]:
        smaller_rate = super().suggest_steadier_settings()
        if self.sharing == "shared" or self.merge == "average":
            return smaller_rate
        # Merging sums the replicas' changes, so the model moves by the steps of all replicas at once.
        average = [] if self.why_summed else ["algorithm.merge=average"]
        return [*average, "a smaller algorithm.merge_every", *smaller_rate]

    def _can_renumber(self, kernel: Kernel) -> bool:
        return self.takes == "rows" and kernel.row_data is not None

    def _note_full_replication(self, kernel: Kernel) -> list[str]:
        if self.sharing != "hot_replica" or self.hot_coordinates < kernel.num_coordinates:
            return []
        replicates = f"replicates all {kernel.num_coordinates:,} coordinates of the model, as replica_per_worker does"
        return [f"algorithm.hot_coordinates={self.hot_coordinates} {replicates}"]

    def _find_unused_settings(self) -> dict[str, str]:
        """Map each setting that has no effect to the setting that disables it."""
        sharing = f"algorithm.sharing={self.sharing}"
        precision = f"algorithm.precision={self.precision}"
        unused = {} if self.precision == "int8" else {"quantum": precision}
        if self.sharing == "shared":
            unused |= dict.fromkeys(("merge", "merge_every"), sharing)
        return unused if self.sharing == "hot_replica" else unused | {"hot_coordinates": sharing}

    def check_optimizer(self, optimizer: Optimizer) -> None:
        """Refuse an optimizer that `SharedReplica.share_optimizer` cannot take."""
        if not optimizer.is_plain:
            check_shareable(optimizer)

    def train_by_kernel(self, worker: Worker, problem: Problem) -> None:
        """Take a step for each sample in the problem's native kernel, until the budget is spent.

        Call it only if `releases_gil(problem)`. It tracks the shared model for checkpoints.
        """
        module = problem.build_model(worker.device, worker.seed)
        layout = self.laid_out(worker, problem)
        assert layout is not None
        shared = self.replica(worker, problem, flat_parameters(module), layout)
        worker.state.track(replica=shared)
        run_kernel(self.adapt_kernel(layout.kernel), worker, shared, partial(self.step, worker))

    def warm_up_kernel(self, problem: Problem) -> None:
        """Compile the kernel of `train_by_kernel`, if this run can use it."""
        if self.releases_gil(problem):
            assert problem.kernel is not None
            self.adapt_kernel(problem.kernel).warm_up(*self.example(problem))

    def adapt_kernel(self, kernel: Kernel) -> Kernel:
        """Return the kernel that takes this algorithm's steps, given the problem's kernel of SGD."""
        return kernel

    def laid_out(self, worker: Worker, problem: Problem) -> Layout | None:
        """Return the problem's kernel with the memory layout that `layout` selects, or None. This is not timed."""
        if not self.releases_gil(problem):
            return None
        assert problem.kernel is not None
        with worker.clock.paused():
            number_bytes = encode(torch.empty(0, dtype=getattr(torch, problem.dtype)), self.precision, 1.0).itemsize
            moves_hot = self.sharing == "hot_replica" and self._can_renumber(problem.kernel)
            num_hot = self.hot_coordinates if moves_hot else 0
            return laid_out(problem.kernel, self.layout, number_bytes, worker.seed, num_hot)

    def replica(
        self, worker: Worker, problem: Problem, weights: torch.Tensor, layout: Layout | None = None
    ) -> SharedModelCopy:
        """Return the model that this worker updates. Every worker must call this.

        Args:
            weights: the initial weights in the problem's order, shape (parameters,).
            layout: the result of `laid_out`, if the caller's kernel can work on a model in any order.

        Raises:
            UserError: if a kernel runs without `layout`, although the settings ask for another order.
        """
        if layout is None and self.releases_gil(problem):
            rule = f"must be as_given: {type(self).__name__} runs a kernel of its own"
            require(self.layout == "as_given", "algorithm.layout", rule, self.layout)
            assert problem.kernel is not None
            layout = Layout(problem.kernel)
        access = self.access(worker, layout.kernel if layout is not None else None)
        if layout is not None:
            with worker.clock.paused():
                weights = layout.lay(weights)
        restore = layout.restore if layout is not None else as_it_is
        if self.sharing == "shared":
            return Shared(worker, weights, access, self.precision, restore)
        if self.sharing == "hot_replica":
            assert problem.kernel is not None
            with worker.clock.paused():
                hot = parameters_of(problem.kernel, find_hot_coordinates(problem.kernel, self.hot_coordinates))
            places = hot if layout is None or layout.places is None else layout.places[hot]
            return HotReplica(worker, weights, access, places, self.merge, self.merge_every, restore)
        per_worker = self.sharing == "replica_per_worker"
        member = worker.rank if per_worker else worker.memory.node
        members = worker.num_workers if per_worker else worker.memory.num_nodes
        return Merged(worker, weights, access, member, members, self.merge, self.merge_every, restore=restore)

    def step(self, worker: Worker) -> float:
        """Return the learning rate for the worker's latest batch."""
        return self.learning_rate * self.schedule.at(worker)

    def example(self, problem: Problem) -> tuple[Model, Access]:
        """Return an example model and `Access` of the types that workers will use, for compiling kernels."""
        weights = flat_parameters(problem.build_model(torch.device("cpu"), seed=0))
        model: Model = encode(weights, self.precision, self.quantum)
        if self.sharing == "hot_replica":
            model = SplitModel(weights, weights[:1].clone(), torch.zeros(len(weights), dtype=torch.int32))
        return model, Access(self.locking, lock_words(self.locking, 1), self.quantum)

    def access(self, worker: Worker, kernel: Kernel | None) -> Access:
        """Return the locking, quantization and delay of updates to the shared model. Every worker calls it once.

        Args:
            kernel: the kernel that makes the updates, or one with as many coordinates; None if torch makes the updates.
        """
        if kernel is None:
            return Access(self.locking)
        words = lock_words(self.locking, kernel.num_coordinates)  # the memory of the locks; may be empty
        if words.numel():
            words = worker.memory.shared("locks", words)
            if worker.rank == 0:
                open_mutex(words)
            worker.barrier()
        return Access(self.locking, words, self.quantum, self.gradient_delay_s)
