"""Checks between a worker's batches that a user's model behaves as it did in its dry runs."""

from collections.abc import Iterator
from zlib import crc32

from torch import nn

from harness.core.contract.place import Place
from harness.core.measuring.measures import CHECKSUMS, PLAN_WARNING, Conclusion
from harness.core.program.program import Program
from harness.errors import UserError, guard_optional_check
from harness.state.attribute_values import SUFFIX
from harness.state.attributes import Counters, counters
from harness.state.buffers import checksum
from harness.state.building import changed_buffers
from harness.state.parameters import trainable
from harness.state.watched_parameters import WatchedParameters

# The run's counter "paths" packs two sums into one atomic number: (sum of weighted hashes) * _WORKERS + ended workers.
_WORKERS = 2**20  # more than any number of workers
_HASHES = 2**20  # each worker's hash is reduced to this range


class ModelWatch:
    """Checks the model of one rank. It is off for algorithms that may write to parameters themselves.

    `around` records the parameters before the first batch, and checks them after each batch. `finish` then checks their
    values, and compares the workers' replicas and "paths": the modules that each has called, in their order.
    """

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        self._program = program
        algorithm = program.algorithm
        problem = program.problem
        is_users = self._has_users_model()
        self._is_users_model = is_users
        self.is_on = is_users and algorithm.uses_standard_step
        rewritten = (lambda: problem.traits.rewritten) if is_users else (lambda: ())  # frozen, yet changed in a dry run
        self.parameters = WatchedParameters(lost=algorithm.loses_writes_to, rewritten=rewritten)
        self._modules: dict[str, nn.Module] = {}  # this rank's modules of a split model
        self._counters: Counters = {}  # the numbers in those modules that may count passes, before the first batch
        self._replica: dict[str, nn.Parameter] = {}  # the parameters that all workers should have equal
        self._path = 0  # a hash of the events of `note_path`
        self._weight: int | None = None  # the factor of that hash in `_compare_paths`; None if paths are not compared
        self._has_finished = False

    def switch_on(self) -> None:
        """Check the model, since a replica holds its parameters. Call it before the first batch."""
        self.is_on = self._is_users_model

    def switch_off(self) -> None:
        """Stop checking the model, since the algorithm handles its parameters itself."""
        self.is_on = False

    def around[Batch](self, batches: Iterator[Batch]) -> Iterator[Batch]:
        """Return an iterator over `batches` that checks the model after each batch."""
        return self._check_after_each(batches) if self.is_on else batches

    def expect_one_path(self, is_first: bool, group_size: int) -> None:
        """Declare that all workers of a group must use the same modules in the same order. All workers call this."""
        self._weight = 1 - group_size if is_first else 1  # the weights of a group sum to 0, so equal hashes cancel

    def expect_equal_replicas(self, model: nn.Module) -> None:
        """Declare that all workers should end with the same trainable parameters. The run warns if they do not."""
        if self.is_on and self._place.num_workers > 1:
            self._replica = trainable(model)

    def note_path(self, event: str) -> None:
        """Add an event to this worker's path: the call of a module, or a parameter that got no gradient."""
        self._path = crc32(event.encode(), self._path)

    def finish(self) -> None:
        """Run the checks that read tensor values. They run once, after the last batch.

        Raises:
            UserError: if the trained model would be wrong.
        """
        if self._has_finished:
            return
        self._has_finished = True
        if self.is_on and self._program.algorithm.loses_writes_to:  # a write in `forward` would reach only one copy
            with self._place.clock.paused():
                self.parameters.check_values()
                if self._modules:
                    self._check_split_again()
        if self._replica:
            self._record_checksums()
        self._compare_paths()

    def _has_users_model(self) -> bool:
        """Return whether a user's code computes the steps, and not only built-in code or a native kernel."""
        problem = self._program.problem
        return problem.runs_user_code and not self._program.algorithm.releases_gil(problem)

    def _record_checksums(self) -> None:
        self._place.settle_model()  # the last step must not end inside the pause
        with self._place.clock.paused(), guard_optional_check():
            checksums = {name: checksum(parameter) for name, parameter in self._replica.items()}
            self._place.measures[f"{CHECKSUMS}{self._place.rank}"] = Conclusion(checksums)
        self._replica = {}

    def _compare_paths(self) -> None:
        """Compare the workers' paths without messages: the last to end checks that the weighted hashes sum to 0."""
        if self._weight is None:
            return
        increment = self._weight * (self._path % _HASHES) * _WORKERS + 1  # adds this worker's hash, and counts it
        packed = self._place.add("paths", increment) + increment  # `add` returns the value before the addition
        hash_sum, num_ended = divmod(packed, _WORKERS)
        if hash_sum != 0 and num_ended == self._program.workers(self._place.num_workers):
            cause = "workers have used different modules or parameters in a step, which no dry run showed"
            fix = "use one path on all ranks, or use algorithm=ddp"
            raise UserError(f"{cause}, and FSDP has mixed up their shards: {fix}")

    def _check_after_each[Batch](self, batches: Iterator[Batch]) -> Iterator[Batch]:
        has_begun = False
        for batch in batches:
            if not has_begun:  # not earlier, since a checkpoint must be loaded first
                with self._place.clock.paused():
                    self._begin()
                has_begun = True
            yield batch
            if self.is_on:
                self.parameters.check()

    def _begin(self) -> None:
        num_models = sum(not path for path, _ in self.parameters.modules())  # only a root module has an empty path
        # An algorithm with several models and a step of its own may write to one on purpose, as to a teacher.
        if num_models > 1 and not self._program.algorithm.uses_standard_step:
            return self.switch_off()
        self.parameters.begin()
        is_split = len(self._program.algorithm.loses_writes_to) > 1  # a split model lists both "trainable" and "frozen"
        if is_split and not self._modules:
            with guard_optional_check():
                self._counters = counters(self.parameters.modules())
                self._modules = dict(self.parameters.modules())

    def _check_split_again(self) -> None:
        """Repeat the checks of a split model, with the counters and the buffers that training has changed."""
        program = self._program
        changed_counters: Counters = {}
        with guard_optional_check():
            changed_counters = dict(counters(self._modules.items()).items() - self._counters.items())
        self._modules = {}
        buffers = [name for copies in changed_buffers().values() for name in copies if not name.endswith(SUFFIX)]
        workers = program.workers(self._place.num_workers)
        epochs = program.budget_samples / program.problem.num_samples
        program.algorithm.check_again(program.problem, workers, epochs, buffers, changed_counters)
        if any(axis.name == "tensor" and axis.size > 1 for axis in program.preflight.axes):
            self._warn_about_tensor_plan(changed_counters)

    def _warn_about_tensor_plan(self, changed_counters: Counters) -> None:
        """Warn if the model counts its steps, since it may then take a path in train mode that no check has seen."""
        for path, name in sorted(changed_counters):
            if name != "training":  # this is torch's flag for train mode, which counts nothing
                counter = f"model.{path}.{name}" if path else f"model.{name}"
                cause = f"training changes {counter}, but only the first steps were checked against the tensor_plan"
                fix = "if the model takes another path later, compare the loss with that of algorithm=sgd"
                self._place.measures[f"{PLAN_WARNING}{self._place.rank}"] = Conclusion(f"{cause}: {fix}")
                return
