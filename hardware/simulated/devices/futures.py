"""Futures of collectives and send/recv, which complete whenever Python or C++ waits for them.

With real backends, torch's own threads complete futures. A simulated rank has only one thread, so the rank that asks
for a value completes the future itself:

- For the future of an exchange, it waits for the exchange.
- For a future that torch has combined from others (`collect_all`, the buckets of a DistributedDataParallel that has
  joined), it completes the outstanding futures, the oldest first, until the combined one has a value.
- For the futures of a backward pass, torch waits in a callback at the end of the pass. We queue an earlier callback,
  which completes them and raises their errors: Python keeps an error as a value, which C++ would mistake for tensors.
  An exchange that begins in such a callback (a static graph's first gradients) is completed at once.
"""
# mypy: disable-error-code="attr-defined"

import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from typing import Any, NoReturn

import torch
import torch.distributed as dist

from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.timekeeper import Timekeeper
from hardware.simulated.torch_tools.replaced import replaced
from harness.environment.torch_private import _distributed_c10d as native
from harness.environment.torch_private import missing, require
from harness.errors import UserError

_LOOK_S = 1e-3  # host seconds between two polls of a future that a thread of the script may complete
_DDP = "simulated DistributedDataParallel"
_Meanings = dict[str, Callable[..., Any]]  # replacements of torch's functions, by name
_Future = torch._C.Future
_has_value = _Future.done  # torch's original methods, which `simulated` replaces
_wait = _Future.wait
_value = _Future.value


class Outstanding:
    """The futures of one rank that have no value yet, the oldest first.

    Attributes:
        works: by the id of a DDP reducer, the `Work` that it holds. C++ alone would not keep the Python object alive.
    """

    def __init__(self, engine: Timekeeper) -> None:
        self._engine = engine
        self.works: dict[int, dist.Work] = {}
        self._futures: deque[ExchangeFuture] = deque()

    def add(self, future: ExchangeFuture) -> None:
        """Add a future, and complete the oldest ones whose operations have ended."""
        while self._futures and self._futures[0].over.at_s <= self._engine.current.local_s:
            self._complete_oldest()
        self._futures.append(future)

    def settle(self) -> None:
        """Complete all futures."""
        while self._futures:
            self._complete_oldest()

    def complete(self, future: _Future) -> None:
        """Complete one of torch's futures."""
        while self._futures and not _has_value(future):
            self._complete_oldest()
        while not _has_value(future):  # a thread of the script may do it
            time.sleep(_LOOK_S)
            self._engine.poll(Signal())  # this poll always fails, which takes virtual time and lets other ranks run

    def try_to_complete(self, future: _Future) -> bool:
        """Return whether one of torch's futures has a value by this rank's time."""
        while not _has_value(future):
            is_oldest_done = self._futures[0].done() if self._futures else self._engine.poll(Signal())
            if not is_oldest_done:  # without futures the poll always fails, and only takes virtual time
                return False
            self._complete_oldest()
        return True

    def _complete_oldest(self) -> None:
        future = self._futures[0]
        future.complete()
        if self._futures and self._futures[0] is future:  # otherwise another activity of the rank has completed it, too
            self._futures.popleft()


class ExchangeFuture(torch.futures.Future):
    """The future of an exchange.

    Args:
        work: the exchange, which calls `resolve` at the end of its `wait`.
        over: happens when the exchange has ended.
    """

    def __init__(self, work: dist.Work, over: Signal) -> None:
        super().__init__()
        self.over = over
        self._work: dist.Work | None = work  # None once it is over, since it refers to this future
        self._followers: list[_Follower] = []
        _call_at_end_of_backward(self._complete_or_raise)

    def resolve(self, value: object) -> None:
        """Set the value, unless there is one."""
        if not _has_value(self):
            self._work = None
            self.set_result(value)
            self._complete_followers()

    def complete(self) -> None:
        """Wait for the exchange; if it fails, its error becomes the future's."""
        if self._work is None:
            return
        try:
            self._work.wait()
        except Exception as error:
            if not _has_value(self):
                self._work = None
                self.set_exception(error)
                self._complete_followers()

    def wait(self) -> object:
        """Return the value, after waiting for the exchange."""
        self.complete()
        return _wait(self)

    def _complete_or_raise(self) -> None:
        self.complete()
        if _has_value(self):  # it has none while its exchange is still being started
            _wait(self)  # raises the error, if the exchange has failed

    def value(self) -> object:
        """Return the value, after waiting for the exchange."""
        self.complete()
        return _value(self)

    def done(self) -> bool:
        """Return whether there is a value by the rank's time."""
        if self._work is not None and self._work.is_completed():
            self.complete()
        return _has_value(self)

    def then(self, callback: Callable[[torch.futures.Future], object]) -> torch.futures.Future:
        """Return the future of what `callback` returns for this one."""
        return self.follow(_Follower(self, self, callback))

    def follow(self, follower: _Follower) -> _Follower:
        """Complete another future directly after this one."""
        _call_at_end_of_backward(self._complete_or_raise)
        if _has_value(self):
            follower.make()
        else:
            self._followers.append(follower)
        return follower

    def add_done_callback(self, callback: Callable[[torch.futures.Future], None]) -> None:
        """Call `callback` when there is a value: immediately, unless this is a backward pass."""
        super().add_done_callback(callback)
        if not _is_in_backward():
            self.complete()

    def _complete_followers(self) -> None:
        while self._followers:
            self._followers.pop(0).make()


class _Follower(torch.futures.Future):
    """The future of what a callback returns for another future, completed directly after that one."""

    def __init__(
        self, first: ExchangeFuture, before: torch.futures.Future, callback: Callable[[torch.futures.Future], object]
    ) -> None:
        super().__init__()
        self._first = first  # the future of the exchange, at the start of the chain of `then` calls
        self._before = before  # the previous future in that chain, which the callback gets
        self._callback = callback

    def make(self) -> None:
        """Call the callback, and set its result or its error."""
        try:
            self.set_result(self._callback(self._before))
        except Exception as error:
            self.set_exception(error)

    def wait(self) -> object:
        """Return the value, after waiting for the exchange."""
        self._first.complete()
        return _wait(self)

    def value(self) -> object:
        """Return the value, after waiting for the exchange."""
        self._first.complete()
        return _value(self)

    def done(self) -> bool:
        """Return whether there is a value by the rank's time."""
        return self._first.done() and _has_value(self)

    def then(self, callback: Callable[[torch.futures.Future], object]) -> torch.futures.Future:
        """Return the future of what `callback` returns for this one."""
        return self._first.follow(_Follower(self._first, self, callback))

    def add_done_callback(self, callback: Callable[[torch.futures.Future], None]) -> None:
        """Call `callback` when there is a value: immediately, unless this is a backward pass."""
        super().add_done_callback(callback)
        if not _is_in_backward():
            self._first.complete()


def _is_in_backward() -> bool:
    return torch._C._current_graph_task_id() >= 0


def _call_at_end_of_backward(action: Callable[[], Any]) -> None:
    if not _is_in_backward():
        return
    if torch._C._current_autograd_node() is None:  # at the end: callbacks are being called
        action()
    else:
        torch.autograd.Variable._execution_engine.queue_callback(action)


@contextmanager
def simulated(outstanding_of_thread: Callable[[], Outstanding | None]) -> Iterator[None]:  # noqa: C901 - small closures
    """Let torch itself complete futures and works of simulated ranks as the ranks do, until the context ends."""

    def get_outstanding() -> Outstanding:
        outstanding = outstanding_of_thread()
        assert outstanding is not None
        return outstanding

    def complete_before(read: Callable[[_Future], Any]) -> Callable[[_Future], Any]:
        def complete_and_read(future: _Future) -> Any:
            get_outstanding().complete(future)
            return read(future)

        return complete_and_read

    def complete_by_end_of_backward(futures: Sequence[_Future]) -> None:
        for future in futures:
            _call_at_end_of_backward(partial(complete_before(_wait), future))

    def register_hook(reducer: dist.Reducer, state: object, hook: Callable[..., _Future]) -> None:
        @wraps(hook)
        def call_hook(state: object, bucket: dist.GradBucket) -> _Future:
            future = hook(state, bucket)
            complete_by_end_of_backward([future])
            return future

        torch_register_hook(reducer, state, call_hook)

    def install_futures(reducer: dist.Reducer, futures: list[torch.futures.Future]) -> None:
        complete_by_end_of_backward(futures)
        torch_install_futures(reducer, futures)

    def set_work(reducer: dist.Reducer, work: dist.Work, *options: Any) -> None:
        get_outstanding().works[id(reducer)] = work  # keeps alive the Python object, which implements `wait`
        torch_set_work(reducer, work, *options)

    def register_work(tensor: torch.Tensor, work: dist.Work) -> None:
        work.wait()

    def refuse(*arguments: Any) -> NoReturn:
        raise UserError(
            "the simulator has no communication hooks of C++ (_register_builtin_comm_hook): give register_comm_hook "
            "one of torch.distributed.algorithms.ddp_comm_hooks.default_hooks"
        )

    future_methods: _Meanings = {"wait": complete_before(_wait), "value": complete_before(_value)}
    future_methods |= {"done": lambda future: get_outstanding().try_to_complete(future)}
    works: _Meanings = {"_create_work_from_future": complete_before(native._create_work_from_future)}
    works["_register_work"] = register_work
    replacements: list[tuple[Any, _Meanings]] = [
        (_Future, future_methods),
        (torch._C, {"wait": complete_before(_wait)}),
        (native, works),
    ]
    if missing(_DDP):  # this version of torch lacks internals that are replaced below, so DDP is refused
        replacements.append((torch.nn.parallel.DistributedDataParallel, {"__init__": lambda *_, **__: require(_DDP)}))
    else:
        torch_register_hook = dist._register_comm_hook
        torch_install_futures = dist.Reducer._install_post_backward_futures
        torch_set_work = dist.Reducer._set_forward_pass_work_handle
        replacements += [
            (dist, {"_register_comm_hook": register_hook, "_register_builtin_comm_hook": refuse}),
            (dist.Reducer, {"_install_post_backward_futures": install_futures}),
            (dist.Reducer, {"_set_forward_pass_work_handle": set_work}),
        ]
    with ExitStack() as stack:
        for owner, functions in replacements:
            stack.enter_context(replaced(owner, functions, lambda: outstanding_of_thread() is not None))
        yield
