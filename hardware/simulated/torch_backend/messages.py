"""Sends and receives of one simulated rank in one group: over NCCL, alone or in batches, or through the host."""
# mypy: disable-error-code="call-arg, override"

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Protocol

import torch
import torch.distributed as dist

from hardware import routes
from hardware.simulated.communication.exchange import ExchangePart, Route
from hardware.simulated.communication.sizing import Sizing
from hardware.simulated.costs.gpu_meter import end_kernel
from hardware.simulated.devices.background_copies import BackgroundCopies
from hardware.simulated.devices.interfaces import AnyChannel, AnyDevice
from hardware.simulated.devices.processor import AnyPart
from hardware.simulated.devices.streams import StreamDevice
from harness.core.declarations.headers import expects_whole, is_copied_in_background


class Rules(Protocol):
    """Refuses operations that the communication library of a script's group does not support.

    Attributes:
        device_types: the devices whose tensors the group takes.
        is_eager: whether the script has bound the group to a device, so that it has one communicator for everything.
    """

    is_eager: bool

    @property
    def device_types(self) -> list[torch.device]: ...  # noqa: D102

    def carries(self, tensor: torch.Tensor) -> bool: ...  # noqa: D102

    def check(self, operation: str, tensor: torch.Tensor) -> None: ...  # noqa: D102

    def check_message(self, operation: str, tensor: torch.Tensor, peer: int | None, tag: int) -> None: ...  # noqa: D102


class MessagePoster:
    """Posts the messages of one rank in one group.

    Attributes:
        rules: the restrictions of NCCL if a script has chosen that library, else None.
        routes: chooses between NCCL and the host for an algorithm on GPUs; None elsewhere.
        timeout_s: the timeout of the group.
    """

    def __init__[PartT: AnyPart](
        self, channel: AnyChannel[PartT], device: AnyDevice[PartT], rank: int, timeout_s: float
    ) -> None:
        self._channel = channel
        self._device = device
        self._rank = rank
        self.timeout_s = timeout_s
        self.rules: Rules | None = None
        self.routes: routes.Routes | None = None
        self._sizing: Sizing | None = getattr(channel, "sizing", None)  # the channels of scripts have none
        self._batch: list[dist.Work] | None = None  # the messages so far of a batch that is being posted
        self._copies: dict[bool, BackgroundCopies] = {}  # the copies for sends (True) and for receives (False)

    def post(self, sends: bool, tensor: torch.Tensor, peer: int | None, tag: int) -> dist.Work:
        """Begin to send or to receive."""
        end_kernel(tensor)
        return self.post_on(sends, tensor, peer, tag, self._choose_route(tensor, peer, tag), bool(self._batch))

    def post_on(
        self, sends: bool, tensor: torch.Tensor, peer: int | None, tag: int, route: Route, joins: bool
    ) -> dist.Work:
        """Begin to send or to receive on a route. With `joins`, it belongs to the batch of the message before it."""
        device = self._device
        size_bytes = tensor.nbytes
        size_option = {}  # `_sizing` may replace the size, as `timed_as` does with that of the large model's message
        if self._sizing and (size := self._sizing(f"{sends=} {tag=}", self._channel.ranks, (size_bytes, size_bytes))):
            _, size_bytes = size
            size_option["size_bytes"] = size_bytes
        # On the route "host" the tensor is first copied from the GPU, in the background if the algorithm asks for that.
        # A receiver copies its buffer too, unless the message is known to overwrite all of it (`expects_whole`).
        is_overlapped = route == "host" and is_copied_in_background(tensor)
        if route == "host" and not (is_overlapped or expects_whole(tensor)):
            self._copy(size_bytes)
        posted = device.handed(tensor) if sends else tensor  # a copy, if the sender could overwrite its tensor too soon
        post = self._channel.post(sends, self._rank, peer, tag, posted, route, joins, **size_option)

        def source() -> int:
            return self._rank if sends or post.peer is None else post.peer

        if is_overlapped:
            assert isinstance(post.part, ExchangePart)
            return self._overlap_copy(sends, post.part, tensor, source)
        if route != "host":
            return device.work(post.part, [tensor], source, self.timeout_s)
        work = device.host_work(post.part, [tensor], source, self.timeout_s)
        return work if sends else Works([work], then=lambda: self._copy(size_bytes))  # a receiver copies to its GPU

    def batch(self, operations: list[dist.P2POp]) -> list[dist.Work]:
        """Begin the messages of `batch_isend_irecv`. Those over NCCL begin together and have one handle."""
        direct = [op for op in operations if self._goes_over_nccl(op.tensor, op.group_peer, op.tag)]
        other_works = {operation: routes.begin(operation) for operation in operations if operation not in direct}
        self.begin_batch()
        try:
            for operation in direct:
                routes.begin(operation)
        finally:
            batch_work = self.end_batch()
        if self.rules is not None and not other_works:  # a script gets a single handle, as from torch's NCCL backend
            return [batch_work]
        return [other_works.get(operation, batch_work) for operation in operations]

    def begin_batch(self) -> None:
        """Let the following messages over NCCL begin together."""
        self._batch = []

    def batched(self, work: dist.Work) -> dist.Work:
        """Add a work to the batch if one has begun, and return it."""
        if self._batch is not None:
            self._batch.append(work)
        return work

    def end_batch(self) -> dist.Work:
        """Return one handle for the works of the batch."""
        works, self._batch = self._batch, None
        return Works(works or [])

    def _goes_over_nccl(self, tensor: torch.Tensor, peer: int | None, tag: int) -> bool:
        if self.routes is not None:
            return self.routes.is_direct(peer, tag)
        return self.rules is not None and self._device.streams and self.rules.carries(tensor)

    def _choose_route(self, tensor: torch.Tensor, peer: int | None, tag: int) -> Route:
        """Return how a message travels: see `Route`. NCCL has a communicator for the group, and one for each pair."""
        if not self._goes_over_nccl(tensor, peer, tag):
            return "plain" if self.routes is None else "host"
        is_eager = self.rules is not None and self.rules.is_eager
        return "group" if self._batch is not None or is_eager else "pair"

    def _overlap_copy(
        self, sends: bool, part: ExchangePart, tensor: torch.Tensor, source: Callable[[], int]
    ) -> dist.Work:
        """Begin a message through the host whose copy stops neither the host nor the device."""
        device = self._device
        assert isinstance(device, StreamDevice)
        if sends not in self._copies:
            self._copies[sends] = BackgroundCopies(device)
        copies = self._copies[sends]
        if sends:
            return device.send_after(copies.queue_copy(part.size_bytes), part, [tensor], source, self.timeout_s)
        work = device.host_work(part, [tensor], source, self.timeout_s)
        copied = copies.queue_copy(part.size_bytes, part.ended)
        return Works([work], then=lambda: device.block(copied))

    def _copy(self, size_bytes: int) -> None:
        assert isinstance(self._device, StreamDevice)
        self._device.copy(size_bytes)


class Works(dist.Work):
    """One handle for several messages.

    Args:
        then: called at the end of the first wait.
    """

    def __init__(self, works: Sequence[dist.Work], then: Callable[[], None] | None = None) -> None:
        super().__init__()
        self._works = works
        self._then = then

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        """Wait for all messages."""
        for work in self._works:
            work.wait(timeout)
        then, self._then = self._then, None
        if then is not None:
            then()
        return True

    def is_completed(self) -> bool:
        """Return whether all messages have ended by this rank's time."""
        return all(work.is_completed() for work in self._works)

    def get_future(self) -> torch.futures.Future:
        """Return a future of all messages."""
        return torch.futures.collect_all([work.get_future() for work in self._works])

    def _source_rank(self) -> int:
        return self._works[0]._source_rank()
