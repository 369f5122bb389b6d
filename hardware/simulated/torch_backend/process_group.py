"""A `torch.distributed` backend whose ranks are threads and whose time is virtual.

Importing this module registers the backend under the name `simulated`; its groups exist only inside a simulation. It
deviates from gloo in two ways: reductions are folded in rank order, and a collective begins when its last rank has
arrived. A message begins when both its sides are posted (over gloo, when its sender has been notified of that) and ends
for both when it has arrived; a real sender continues once the last byte has left.

If no rank dies and no link breaks, an endless wait with one of torch's usual timeouts (NCCL's 600 s, gloo's 1800 s) is
reported at once, as a deadlock; one with any other timeout times out.
"""
# mypy: disable-error-code="call-arg, override"

import math
import re
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, NoReturn

import torch
import torch.distributed as dist

from hardware import python_groups
from hardware.routes import Pairs, Routes, hand_batches_to_groups
from hardware.simulated.communication import values
from hardware.simulated.communication.values import RankCall, ReductionKind
from hardware.simulated.costs.gpu_meter import end_kernel
from hardware.simulated.devices.device import ConnectionLost, ExchangeTimedOut
from hardware.simulated.devices.interfaces import AnyChannel, AnyDevice
from hardware.simulated.devices.processor import AnyPart
from hardware.simulated.torch_backend import arguments
from hardware.simulated.torch_backend.messages import MessagePoster, Rules
from hardware.simulated.torch_backend.named_group import NamedGroup
from hardware.simulated.torch_backend.torch_world import current_world
from hardware.simulated.torch_backend.untimed import get_untimed_collectives
from harness.core.contract.timekeeping import NO_UNTIMED_MESSAGES
from harness.errors import UserError

BACKEND = python_groups.SIMULATED
# The names of the methods to which `torch.distributed` passes tensors begin with one of these words.
_WITH_TENSORS = re.compile("all|broadcast|reduce|gather|scatter|send|recv")

Tensor = torch.Tensor


class SimulatedGroup(NamedGroup):
    """One rank's handle on a group, with the methods that `torch.distributed` calls.

    Args:
        direct_pairs: see `Fabric.direct_pairs`.
    """

    def __init__[PartT: AnyPart](
        self,
        channel: AnyChannel[PartT],
        device: AnyDevice[PartT],
        rank: int,
        timeout_s: float,
        direct_pairs: Pairs | None = None,
    ) -> None:
        super().__init__(rank, len(channel.ranks), MessagePoster(channel, device, rank, timeout_s))
        self._channel = channel
        self._device = device
        self._my_rank = rank
        self._num_ranks = len(channel.ranks)
        self._calls = 0  # the number of collectives so far, by which the calls of the ranks are matched
        self.batch = self._messages.batch  # see `hand_batches_to_groups`
        if direct_pairs is not None:
            self._messages.routes = Routes(direct_pairs, channel.ranks, rank)
            channel.connect()

    @property
    def rules(self) -> Rules | None:
        """The rules of the library that a script has chosen; None where the machine has chosen it."""
        return self._messages.rules

    @rules.setter
    def rules(self, rules: Rules | None) -> None:
        self._messages.rules = rules
        if rules is not None and rules.is_eager:
            self._channel.connect()

    @property
    def _device_types(self) -> list[torch.device]:
        """The devices of the tensors that the group accepts, for which torch asks."""
        return [torch.device("cpu")] if self.rules is None else self.rules.device_types

    def getBackendName(self) -> str:
        """Return the name under which the backend is registered."""
        return BACKEND

    def allreduce(self, tensors: list[Tensor], opts: Any) -> dist.Work:
        """Reduce tensors in place on every rank."""
        if tensors[0].layout is not torch.strided:
            return self._all_reduce_sparse(tensors, values.reduction(opts.reduceOp))
        by, factor = self._read_reduction(opts.reduceOp, tensors)
        call = RankCall(f"all_reduce({by.name})", matched=tensors, inputs=tensors, outputs=tensors, factor=factor)
        return self._meet(call, partial(values.all_reduce, by=by), "all_reduce", _count_bytes(tensors))

    def _all_reduce_sparse(self, tensors: list[Tensor], by: ReductionKind) -> dist.Work:
        """Sum sparse tensors as gloo does: every rank gathers all indices and values, and sums them."""
        arguments.check_sparse(by, tensors, self._library)
        coalesced = [tensors[0].coalesce().detach()]
        call = RankCall(f"all_reduce({by.name}) of sparse", matched=tensors, inputs=coalesced, outputs=tensors)
        payload_bytes = values.nbytes(call.inputs[0]) * self._num_ranks
        return self._meet(call, values.all_reduce_sparse, "all_gather", payload_bytes, unequal=True, dense=False)

    def allreduce_coalesced(self, tensors: list[Tensor], opts: Any) -> dist.Work:
        """Reduce several tensors as one message."""
        return self.allreduce(tensors, opts)

    def broadcast(self, tensors: list[Tensor], opts: Any) -> dist.Work:
        """Copy the root's tensors to every rank."""
        root = self._read_root("broadcast", opts)
        is_root = self._my_rank == root
        call = RankCall(f"broadcast(root {root})", matched=tensors, inputs=tensors, outputs=tensors, gives=is_root)
        return self._meet(call, partial(values.broadcast, root=root), "broadcast", _count_bytes(tensors), root)

    def reduce(self, tensors: list[Tensor], opts: Any) -> dist.Work:
        """Reduce tensors into those of the root."""
        root = self._read_root("reduce", opts)
        by, factor = self._read_reduction(opts.reduceOp, tensors)
        gives = self._my_rank != root  # whether another rank gets this rank's inputs
        operation = f"reduce({by.name}, root {root})"
        call = RankCall(operation, matched=tensors, inputs=tensors, outputs=tensors, gives=gives, factor=factor)
        return self._meet(call, partial(values.reduce, by=by, root=root), "reduce", _count_bytes(tensors), root)

    def allgather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Give every rank the tensors of all ranks, which may differ in size."""
        arguments.check_list("all_gather", "its list", outputs[0], self._num_ranks)
        arguments.check_fit("all_gather", inputs[0], outputs[0][self._my_rank])
        arguments.check_equal("all_gather", [*inputs, *outputs[0]], self._library)
        if len({tensor.shape for tensor in outputs[0]}) == 1:
            return self._all_gather(outputs[0], inputs)
        call = RankCall("all_gather", matched=outputs[0], inputs=inputs, outputs=outputs[0])
        return self._meet(call, values.all_gather, "all_gather", _count_bytes(outputs[0]), unequal=True)

    def allgather_coalesced(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Give every rank the tensors of all ranks as one message; `outputs[rank][index]` receives them."""
        arguments.check_list("all_gather", "its list", outputs, self._num_ranks)
        by_index = [rank_outputs[index] for index in range(len(inputs)) for rank_outputs in outputs]
        for index, tensor in enumerate(inputs):
            arguments.check_fit("all_gather", tensor, outputs[self._my_rank][index])
        return self._all_gather(by_index, inputs)

    def all_gather_single_coalesced(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Give every rank the tensors of all ranks as one message, concatenated for each index."""
        for tensor, output in zip(inputs, outputs, strict=True):
            arguments.check_fit("all_gather_single", tensor, output, self._num_ranks)
        return self._all_gather([chunk for output in outputs for chunk in self._split_evenly(output)], inputs)

    def allgather_into_tensor_coalesced(
        self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None
    ) -> dist.Work:
        """Do what `all_gather_single_coalesced` does, under its older name."""
        return self.all_gather_single_coalesced(outputs, inputs, opts)

    def _all_gather(self, outputs: list[Tensor], inputs: list[Tensor]) -> dist.Work:
        call = RankCall("all_gather", matched=inputs, inputs=inputs, outputs=outputs)
        return self._meet(call, values.all_gather, "all_gather", _count_bytes(inputs) * self._num_ranks)

    def all_gather_single(self, output: Tensor, input: Tensor, opts: Any = None) -> dist.Work:
        """Give every rank the tensors of all ranks, back to back."""
        arguments.check_fit("all_gather_single", input, output, self._num_ranks)
        return self._all_gather(self._split_evenly(output), [input])

    def reduce_scatter(self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any) -> dist.Work:
        """Give rank i the reduction of all ranks' i-th tensors, whose size may depend on i."""
        arguments.check_list("reduce_scatter", "its list", inputs[0], self._num_ranks)
        arguments.check_fit("reduce_scatter", inputs[0][self._my_rank], outputs[0])
        shapes_differ = len({part.shape for part in inputs[0]}) > 1
        return self._reduce_scatter(outputs, inputs[0], opts.reduceOp, shapes_differ)

    def reduce_scatter_single_coalesced(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any) -> dist.Work:
        """Give rank i the reductions of all ranks' i-th parts, as one message."""
        for output, tensor in zip(outputs, inputs, strict=True):
            arguments.check_fit("reduce_scatter_single", output, tensor, self._num_ranks)
        parts = [chunk for tensor in inputs for chunk in self._split_evenly(tensor)]
        return self._reduce_scatter(outputs, parts, opts.reduceOp)

    def reduce_scatter_tensor_coalesced(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any) -> dist.Work:
        """Do what `reduce_scatter_single_coalesced` does, under its older name."""
        return self.reduce_scatter_single_coalesced(outputs, inputs, opts)

    def _reduce_scatter(
        self, outputs: list[Tensor], inputs: list[Tensor], op: Any, shapes_differ: bool = False
    ) -> dist.Work:
        by, factor = self._read_reduction(op, outputs)
        matched = inputs if shapes_differ else outputs  # the tensors whose shapes must be the same on all ranks
        call = RankCall(f"reduce_scatter({by.name})", matched, inputs, outputs, factor=factor)
        combine = partial(values.reduce_scatter, by=by)
        if shapes_differ and self._channel.library != "gloo":  # gloo all-reduces all parts, whatever their sizes
            return self._meet(call, combine, "reduce_scatter", _count_bytes(inputs), unequal=True)
        return self._meet(call, combine, "reduce_scatter", _count_bytes(inputs))

    def reduce_scatter_single(self, output: Tensor, input: Tensor, opts: Any) -> dist.Work:
        """Give rank i the reduction of all ranks' i-th parts."""
        return self.reduce_scatter_single_coalesced([output], [input], opts)

    def gather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any) -> dist.Work:
        """Give the root the tensors of all ranks."""
        root = self._read_root("gather", opts)
        if self._my_rank == root:
            arguments.check_list("gather", "its list", outputs[0], self._num_ranks)
            arguments.check_shapes("gather", outputs[0], inputs[0])
        results = outputs[0] if outputs else ()  # only the root has outputs
        call = RankCall(
            f"gather(root {root})", matched=inputs, inputs=inputs, outputs=results, gives=self._my_rank != root
        )
        payload_bytes = _count_bytes(inputs) * self._num_ranks
        return self._meet(call, partial(values.gather, root=root), "gather", payload_bytes, root)

    def gather_single(self, output: Tensor, input: Tensor, opts: Any) -> dist.Work:
        """Gather into one tensor on the root; torch has this from 2.14 on."""
        outputs = [list(output.view(-1, *input.shape))] if self.rank() == opts.rootRank else []
        return self.gather(outputs, [input], opts)

    def scatter(self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any) -> dist.Work:
        """Give rank i the root's i-th tensor."""
        root = self._read_root("scatter", opts)
        if self._my_rank == root:
            arguments.check_list("scatter", "its list", inputs[0], self._num_ranks)
            arguments.check_shapes("scatter", inputs[0], outputs[0])
        call = RankCall(f"scatter(root {root})", matched=outputs, inputs=inputs[0] if inputs else (), outputs=outputs)
        payload_bytes = _count_bytes(outputs) * self._num_ranks
        return self._meet(call, partial(values.scatter, root=root), "scatter", payload_bytes, root)

    def alltoall(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Give rank i, as its j-th output, rank j's i-th input."""
        arguments.check_list("all_to_all", "its input list", inputs, self._num_ranks)
        arguments.check_list("all_to_all", "its output list", outputs, self._num_ranks)
        for tensors in (inputs, outputs):
            arguments.check_equal("all_to_all", tensors, self._library)
        return self._all_to_all("all_to_all", outputs, inputs)

    def all_to_all_single(
        self, output: Tensor, input: Tensor, output_sizes: list[int], input_sizes: list[int], opts: Any = None
    ) -> dist.Work:
        """Do what `alltoall` does with parts that lie back to back, equal ones or with the given numbers of rows."""
        arguments.check_split(input, input_sizes, self._num_ranks)
        arguments.check_split(output, output_sizes, self._num_ranks)
        if not (output_sizes or input_sizes):
            arguments.check_fit("all_to_all_single", input, output)
            parts = self._split_evenly(input)
            call = RankCall("all_to_all", matched=parts, inputs=parts, outputs=self._split_evenly(output))
            return self._meet(call, values.all_to_all, "all_to_all", _count_bytes(parts))
        output_parts = self._split_rows(output, output_sizes)
        return self._all_to_all("all_to_all_single", output_parts, self._split_rows(input, input_sizes))

    def permute(self, output: Tensor, input: Tensor, targets: tuple[int, ...]) -> dist.Work:
        """Give rank `targets[i]` the tensor of rank i; see harness/core/declarations/permutations.py."""
        operation = f"all_to_all to ranks {list(targets)}"
        call = RankCall(operation, matched=[input], inputs=[input], outputs=[output], targets=targets)
        return self._meet(call, values.permute, "all_to_all", _count_bytes([input]))

    def _all_to_all(self, name: str, outputs: list[Tensor], inputs: list[Tensor]) -> dist.Work:
        arguments.check_fit(name, inputs[self._my_rank], outputs[self._my_rank])
        operation = f"{name} of {inputs[0].dtype} in parts".replace("torch.", "")
        call = RankCall(operation, inputs=inputs, outputs=outputs)
        return self._meet(call, values.all_to_all, "all_to_all", _count_bytes(inputs), unequal=True)

    def barrier(self, opts: Any = None) -> dist.Work:
        """Let every rank wait for all others."""
        return self._meet(RankCall("barrier"), values.nothing, "barrier", 0.0, blocks=True)

    def monitored_barrier(self, timeout: timedelta | None = None, wait_all_ranks: bool = False) -> None:
        """Run a barrier on the hosts, without waiting for their devices, and report the ranks that do not arrive.

        Args:
            timeout: the timeout; None for that of the group.
            wait_all_ranks: whether the error names all ranks that do not arrive, by their rank in the group, or only
                the first.

        Raises:
            RuntimeError: as gloo does, after the timeout.
        """
        timeout_s = self._timeout_s if timeout is None else timeout.total_seconds()
        number = self._calls
        self._calls += 1
        call = RankCall("monitored_barrier")
        # A barrier has no payload, no root and no unequal parts.
        part = self._channel.meet(number, self._my_rank, call, values.nothing, "barrier", 0.0, 0, False)
        try:
            self._device.host_work(part, (), lambda: 0, timeout_s).wait()
        except (ConnectionLost, ExchangeTimedOut) as error:
            raise RuntimeError(self._describe_missing_ranks(error, timeout_s, wait_all_ranks)) from None

    def _describe_missing_ranks(
        self, error: ConnectionLost | ExchangeTimedOut, timeout_s: float, names_all: bool
    ) -> str:
        missing = [self._channel.ranks.index(rank) for rank in error.missing]
        if not missing:
            return str(error)
        first, *others = missing
        culprits = f"Ranks {', '.join(map(str, missing))}" if others and names_all else f"Rank {first}"
        return f"{culprits} failed to pass monitored_barrier in {timeout_s * 1e3:.0f} ms of virtual time"

    def send(self, tensors: list[Tensor], dst_rank: int, tag: int = 0) -> dist.Work:
        """Send one tensor; the work ends when the tensor has arrived."""
        return self._post(True, tensors, dst_rank, tag)

    def recv(self, tensors: list[Tensor], src_rank: int, tag: int = 0) -> dist.Work:
        """Receive one tensor."""
        return self._post(False, tensors, src_rank, tag)

    def recv_anysource(self, tensors: list[Tensor], tag: int = 0) -> dist.Work:
        """Receive one tensor from the rank that sends first."""
        return self._post(False, tensors, None, tag)

    def _meet(
        self,
        call: RankCall,
        combine: Callable[[Sequence[RankCall]], None],
        kind: str,
        payload_bytes: float,
        root: int = 0,
        unequal: bool = False,
        dense: bool = True,
        blocks: bool = False,
    ) -> dist.Work:
        """Take part in a collective: the channel matches it and calls `combine`, and the device times it.

        `Channel.meet` describes most arguments, and `Device.work` describes `blocks`. Sparse tensors are not `dense`.
        """
        if dense:  # refuse the tensors that the real library would refuse
            tensor_lists = (call.inputs,) if call.inputs is call.outputs else (call.inputs, call.outputs)
            for tensors in tensor_lists:
                if tensors:  # the first tensor stands for its list here
                    arguments.check_place(kind, tensors[0])
                    if self.rules is not None:
                        self.rules.check(kind, tensors[0])
                for tensor in tensors:
                    if not tensor.is_contiguous() or tensor.dtype not in arguments.GLOO_DTYPES:
                        arguments.check_memory(kind, tensor, self._library)
        self._check_owner(kind)
        if (untimed := get_untimed_collectives()) is not None:
            return untimed.meet(self._channel, self._my_rank, self._num_ranks, call, combine)

        end_kernel(*call.inputs, *call.outputs)  # a fused kernel must write these tensors to memory first
        number = self._calls
        self._calls += 1
        part = self._channel.meet(number, self._my_rank, call, combine, kind, payload_bytes, root, unequal)
        return self._messages.batched(self._device.work(part, call.outputs, lambda: root, self._timeout_s, blocks))

    def _post(self, sends: bool, tensors: list[Tensor], peer: int | None, tag: int) -> dist.Work:
        """Check a send or a receive, and begin it."""
        (tensor,) = tensors
        if get_untimed_collectives() is not None:
            raise UserError(NO_UNTIMED_MESSAGES)
        operation = "send" if sends else "recv"
        self._check_owner(operation)
        arguments.check_peer(peer, tag, self._num_ranks)
        arguments.check_place(operation, tensor)
        if self.rules is not None:
            self.rules.check_message(operation, tensor, peer, tag)
        if not tensor.is_contiguous():
            arguments.check_message(operation, tensor, self._library)
        return self._messages.batched(self._messages.post(sends, tensor, peer, tag))

    def _check_owner(self, operation: str) -> None:
        """Refuse calls from other ranks: a module that ranks share may have kept the first rank's group."""
        if current_world().device is not self._device:
            self._channel.fail(  # if this were raised, torch's report of it would fail on the same group
                f"{operation} is called on another rank's process group, which a module that ranks share has kept, "
                "such as the default of an argument (group=dist.group.WORLD): give it the group"
            )

    @property
    def _library(self) -> str:
        """The library that moves the bytes: the one the script has named, else the machine's own."""
        backend = str(dist.get_backend(self))
        return backend if backend in ("gloo", "nccl") else self._channel.library

    def _read_root(self, operation: str, opts: Any) -> int:
        arguments.check_root(operation, opts.rootRank, self._num_ranks)
        return opts.rootRank

    def _read_reduction(self, op: Any, tensors: list[Tensor]) -> tuple[ReductionKind, float | Tensor | None]:
        """Return the reduction, and the factor by which this rank's inputs are multiplied before it."""
        by = values.reduction(op)
        if by.name in arguments.EVERYWHERE:
            return by, None
        arguments.check_reduction(by, tensors, self._library)
        return by, values.factor(op)

    def _split_evenly(self, tensor: Tensor) -> list[Tensor]:
        """Return a flat view of the tensor for each rank, all of the same size."""
        if values.is_fake(tensor):
            return [tensor]  # its parts have no values either
        return list(tensor.detach().view(-1).chunk(self._num_ranks))

    def _split_rows(self, tensor: Tensor, sizes: list[int]) -> list[Tensor]:
        """Return a view of the tensor for each rank, with `sizes` rows, or with equally many if `sizes` is empty."""
        equal_sizes = [len(tensor) // self._num_ranks] * self._num_ranks
        return list(tensor.detach().split(sizes or equal_sizes))


def _count_bytes(tensors: Sequence[Tensor]) -> float:
    return float(sum([tensor.nbytes for tensor in tensors]))


def _make_unsupported_method(name: str) -> Callable[..., NoReturn]:
    def missing(self: SimulatedGroup, *arguments: object, **options: object) -> NoReturn:
        raise NotImplementedError(f"the simulator has no {name} yet: use one of the collectives it has")

    return missing


for _name in ("merge_remote_group", "split_group"):
    setattr(SimulatedGroup, _name, _make_unsupported_method(_name))


def _create_group(options: Any, backend_options: object) -> SimulatedGroup:
    """Create the calling rank's handle on a new group. Torch calls this function for the backend."""
    world = current_world()
    ranks = tuple(options.global_ranks_in_group) or tuple(range(options.group_size))
    channel = world.fabric.channel((options.group_id, ranks), options.group_rank)
    timeout_s = options.timeout.total_seconds() if world.fabric.has_timeouts else math.inf
    return SimulatedGroup(channel, world.device, options.group_rank, timeout_s, world.fabric.direct_pairs)


# Let the class accept all that torch's own groups accept, adapt torch's functions to it, and register it.
python_groups.unwrap_arguments(SimulatedGroup, filter(_WITH_TENSORS.match, list(vars(SimulatedGroup))))
python_groups.accept_short_forms(SimulatedGroup)
python_groups.adapt_functions()
hand_batches_to_groups()
dist.Backend.register_backend(BACKEND, _create_group, extended_api=True, devices=["cpu", "cuda"])
