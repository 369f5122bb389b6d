"""The worker's side of parameter servers (`parameter_server.py`): it pushes to all servers, and pulls from all."""

from collections.abc import Collection, Sequence

import torch
import torch.distributed as dist

from algorithms.parts.compression.bits import join_bytes
from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.replica.replica import Replica
from algorithms.parts.servers.server import GOES_ON, LEAVES, LISTS_UNUSED, ONLY_PULLS, SKIPS_PULL, UNUSED_TAG
from algorithms.parts.servers.statistics import WorkerStatistics
from harness.core.declarations.headers import announce
from harness.core.worker import Worker
from harness.problems.batch import Samples
from harness.state.parameters import Slot, layout_of_shard

Works = list[dist.Work | None]


class ServerConnection:
    """One worker's messages to and from all servers. A push also tells the servers which parameters got no gradient.

    A step calls `backward`, `send_gradient` and `receive_weights`, and `disconnect` follows the last step. A push
    begins with a header that holds one of the codes in server.py.

    Args:
        weights: the vector into which the servers' answers are written.
        replica: the replica whose passes `backward` runs.
        pull_every: the number of pushes for each pull.
    """

    def __init__(
        self,
        worker: Worker,
        compressor: Compressor,
        weights: torch.Tensor,
        layout: Sequence[Slot],
        shards: Sequence[slice],
        *,
        replica: Replica | None = None,
        pull_every: int = 1,
    ) -> None:
        self._compressor = compressor
        self._replica = replica
        self._pull_every = pull_every
        self._counts = {"pushes": 0}  # a dict, so that checkpoints can restore it in place
        self._shards = dict(enumerate(shards, start=worker.num_workers))  # keyed by the server's rank
        server_shards = self._shards.items()
        self._layouts = {server: layout_of_shard(layout, shard.start, shard.stop) for server, shard in server_shards}
        self._weights = {server: weights[shard] for server, shard in self._shards.items()}
        self._senders = {server: compressor.sender(worker.generator) for server in self._shards}
        codes = [LEAVES, GOES_ON, LISTS_UNUSED]
        if pull_every > 1:
            codes += [GOES_ON + SKIPS_PULL, LISTS_UNUSED + SKIPS_PULL]
            worker.state.track(connection=self._counts)
        self._headers = {code: weights.new_full((1,), code) for code in codes}
        self._sent: dict[str, list[str]] = {}  # after the first push, "unused" has the last list of unused parameters
        self._whole = weights
        self._gradient = weights  # the last gradient
        self._parts = self._weights  # the last gradient's shard for each server
        self._in_flight: Works = []
        self._only_pulls = False  # true during `pull_weights`
        self.statistics: WorkerStatistics | None = None  # set by `ServerAlgorithm.connect` if a server keeps them
        worker.state.track(sent=self._sent, **{f"sender{server}": sender for server, sender in self._senders.items()})

    def backward(self, batch: Samples) -> None:
        """Call `Replica.backward`. With `push_buckets` the push begins meanwhile, so leave the gradient as it is."""
        assert self._replica is not None
        self._replica.backward(batch)

    def send_gradient(self, gradient: torch.Tensor, unused: Collection[str] = ()) -> None:
        """Begin to push a copy of what `Replica.gradient` has returned. Call `receive_weights` before the next pass."""
        self._counts["pushes"] += 1
        # With `pull_every` > 1, a local step may still write the weights, so the pull begins in `receive_weights`.
        pulls = self.pull() if self._pull_every == 1 else []
        statistics = [] if self.statistics is None else [self.statistics.push()]
        if self.statistics is not None and self._is_pull_due:
            statistics.append(self.statistics.pull())
        self._in_flight = statistics + self.push(gradient, unused) + pulls

    def receive_weights(self) -> torch.Tensor:
        """Wait until all servers have answered the last push, and return their weights, for `Replica.scatter`.

        If no pull is due, this waits only until the push has left, and returns the worker's own weights.
        """
        if self._pull_every > 1 and self._is_pull_due:
            self._in_flight += self.pull()
        wait_for_messages(self._in_flight)
        self._in_flight = []
        if self.statistics is not None and self._is_pull_due:
            self.statistics.load_answer()
        return self._whole

    def pull_weights(self) -> torch.Tensor:
        """Return the weights of asynchronous servers without pushing a gradient, as after `presence.has_returned`.

        The request has the size of any other push. `Server.receive_pushes` answers it at once, and does not yield it.
        """
        self._headers[ONLY_PULLS] = self._whole.new_full((1,), ONLY_PULLS)
        self._only_pulls = True
        pulls = self.pull() if self._pull_every == 1 else []
        statistics = [] if self.statistics is None else [self.statistics.push(), self.statistics.pull()]
        self._in_flight = statistics + self._push_blank(ONLY_PULLS) + pulls
        weights = self.receive_weights()
        self._only_pulls = False
        return weights

    def disconnect(self) -> None:
        """Tell the servers that this worker pushes no more in this interval of `worker.state.intervals()`."""
        statistics = [] if self.statistics is None else [self.statistics.push()]
        wait_for_messages(statistics + self.leave())

    def pull(self) -> Works:
        """Start receiving each server's shard. Call this before `push`: gloo sends only once a receive is posted."""
        return [dist.irecv(part, server) for server, part in self._weights.items()]

    def push(self, gradient: torch.Tensor, unused: Collection[str]) -> Works:
        """Begin to send each server a copy of its shard of a gradient."""
        listed = self._sent.get("unused", [])  # the last list of unused parameters that the servers were sent
        unused = list(unused)
        # Lossy compression sends parts of a gradient in later pushes. So list only the parameters that were never used.
        if self._sent and not self._compressor.is_exact:  # `_sent` is empty before the first push
            unused = [name for name in unused if name in listed]
        self._sent["unused"] = unused
        code = GOES_ON if unused == listed else LISTS_UNUSED
        works = self._send_shards(code if self._is_pull_due else code + SKIPS_PULL, gradient)
        return works if unused == listed else works + self._send_unused(unused)

    def leave(self) -> Works:
        """Start the final push, which tells the servers that this worker is done. It has the size of any other push.

        This push bypasses the `Sender`s, so that error feedback is unchanged.
        """
        return self._push_blank(LEAVES)

    def _push_blank(self, code: int) -> Works:
        """Begin to send each server a push of which only the header counts."""
        return [self._send_push(code, self._make_filler(part), server) for server, part in self._weights.items()]

    @property
    def _is_pull_due(self) -> bool:
        """Whether the servers answer the last push."""
        return self._only_pulls or self._counts["pushes"] % self._pull_every == 0

    def _send_shards(self, code: int, gradient: torch.Tensor) -> Works:
        """Begin to send each server a header and its shard of the gradient."""
        if gradient is not self._gradient:  # usually it is the same vector, whose cached views are still valid
            self._gradient = gradient
            self._parts = {server: gradient[shard] for server, shard in self._shards.items()}
        parts = self._parts.items()
        return [self._send_push(code, self._senders[server].encode(part), server) for server, part in parts]

    def _send_push(self, code: int, payload: torch.Tensor, server: int) -> dist.Work | None:
        """Begin to send a header and a payload as one message. With fake tensors, `announce` carries the code."""
        return dist.isend(announce(join_bytes(self._headers[code], payload), code), server)

    def _make_filler(self, part: torch.Tensor) -> torch.Tensor:
        if self._compressor.is_exact:  # any payload of the right size will do
            return part
        return part.new_zeros(self._compressor.num_bytes(part), dtype=torch.uint8)

    def _send_unused(self, unused: Collection[str]) -> Works:
        """Start sending each server one flag per parameter of its shard, which is set if the parameter was unused."""
        works = []
        for server, layout in self._layouts.items():
            flags = [slot.name in unused for slot in layout]
            message = announce(self._gradient.new_tensor(flags, dtype=torch.uint8), *flags)
            works.append(dist.isend(message, server, tag=UNUSED_TAG))
        return works


def wait_for_messages(works: Works) -> None:
    """Wait until these messages have been sent and received."""
    for work in works:
        assert work is not None  # None only for a rank outside the group
        work.wait()
