"""Replays the blocks of a model: the modules in its `nn.Sequential`s and `nn.ModuleList`s.

A block's `forward` is replaced by one node of autograd that plays the tapes of dry_run.py. Hooks on the block itself,
such as FSDP's, still run, and so do those that follow the accumulation of a gradient. All blocks with one signature, on
all ranks, share a recording.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, override

import torch
from torch import nn

from hardware.simulated.prediction.replay import watchers
from hardware.simulated.prediction.replay.dry_run import BlockPass, DryRun, Release
from hardware.simulated.prediction.replay.kernel_ends import between_ends, comes_from_matmul, end_before
from hardware.simulated.prediction.replay.player import Replayer
from hardware.simulated.prediction.replay.signature import Signature, is_sharded, positions, positions_read
from hardware.simulated.prediction.replay.tape import NotRepeatable, Tape
from hardware.simulated.prediction.replay.tensors import Like
from harness.environment.torch_private import FakeTensor, tree_leaves, tree_map_only


@dataclass
class SharedRecordings:
    """The recordings that the ranks of a run share.

    Attributes:
        numbers: a number for each signature of a block.
        passes: the recording of each call, or why there is none. The key has that number and the call's arguments.
        by_position: the keys of calls that read their block's `layer_idx`, and so need a recording for each position.
        additions: the tapes that add a gradient to an earlier one.
    """

    numbers: dict[Hashable, int] = field(default_factory=dict)
    passes: dict[Hashable, BlockPass | str] = field(default_factory=dict)
    by_position: set[Hashable] = field(default_factory=set)
    additions: dict[Hashable, Tape] = field(default_factory=dict)


class Blocks:
    """The blocks of one rank.

    Args:
        give_up: ends the run because replay has gone wrong, for the given reason.
        replays: whether anything is replayed.

    Attributes:
        called: the blocks that the present forward pass has called; None outside of one.
        may_replay: whether that pass allows replay.
        modules: all modules that have been seen.
        replayed: the number of calls that were replayed.
    """

    def __init__(
        self, player: Replayer, library: SharedRecordings, give_up: Callable[[str], None], replays: bool
    ) -> None:
        self.player = player
        self.library = library
        self.give_up = give_up
        self.replays = replays
        self.called: set[BlockForward] | None = None
        self.may_replay = False
        self.replayed = 0
        self.modules: set[nn.Module] = set()
        with torch._C._DisableTorchDispatch():
            self.anchor = torch.empty(0, requires_grad=True)  # an input that needs a gradient, for every block

    def find(self, root: nn.Module) -> None:
        """Prepare the blocks of a module that is about to be called."""
        if root not in self.modules:
            self.modules.update(root.modules())
            uses = Counter(id(parameter) for _, parameter in root.named_parameters(remove_duplicate=False))
            for block in _find_blocks(root):
                if all(uses[id(parameter)] == 1 for parameter in block.parameters()):
                    block.forward = BlockForward(self, block)

    def accumulate(self, parameter: Any, like: Like, matmul_s: float | None) -> None:
        """Store or add a gradient of layout `like` and call the hooks, as autograd's AccumulateGrad does."""
        player = self.player
        earlier = parameter.grad
        hooks = parameter._post_accumulate_grad_hooks
        if earlier is None:
            gradient = comes_from_matmul(player.new(like), matmul_s)
            is_dense = like.is_laid_out_as(parameter)
            parameter.grad = gradient if is_dense else torch.empty_like(parameter).copy_(gradient)
            del gradient
        else:
            if (key := (like, matmul_s, earlier.dtype, earlier.stride())) not in self.library.additions:
                with player.device.recording(is_dry_run=True) as recording:
                    earlier += comes_from_matmul(player.new(like), matmul_s)
                    end_before()
                self.library.additions[key] = recording.tape
            player.play(self.library.additions[key])
            torch.autograd.graph.increment_version(earlier)  # as an addition in place would
        for hook in list(hooks.values()) if hooks else ():
            hook(parameter)
        end_before()


def _is_plain(parameter: Any) -> bool:
    """Return whether a parameter is a leaf, and has no hook but ours that sees its gradient before accumulation."""
    hooks = parameter._backward_hooks
    return parameter.is_leaf and (not hooks or list(hooks.values()) == [end_before])


def _find_blocks(module: nn.Module) -> Iterator[nn.Module]:
    """Yield the outermost items of Sequentials and ModuleLists that have parameters and no FSDP module inside."""
    for child in module.children():
        is_listed = isinstance(module, nn.Sequential | nn.ModuleList) and not isinstance(child, nn.ModuleList)
        has_shards = any(is_sharded(inner) for inner in child.modules() if inner is not child)
        if is_listed and not has_shards and next(child.parameters(), None) is not None:
            yield child
        else:
            yield from _find_blocks(child)


class BlockForward:
    """Stands in for the `forward` of a block."""

    def __init__(self, blocks: Blocks, module: nn.Module) -> None:
        self.blocks = blocks
        self._module = module
        self.__wrapped__ = module.forward
        self._slots = [(inner._parameters, name) for inner in module.modules() for name in inner._parameters]
        self._modules = list(module.modules())
        self._positions = positions(module)
        self._number: int | None = None  # the number of its signature in `SharedRecordings.numbers`

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Replay the forward pass if that is possible, else run it."""
        blocks = self.blocks
        forward = self.__wrapped__
        is_uncharged = blocks.player.device.engine.current.uncharged
        is_in_backward = torch._C._current_graph_task_id() != -1
        if blocks.called is None or is_uncharged or not args or is_in_backward:
            return forward(*args, **kwargs)
        in_slots = [owner[name] for owner, name in self._slots]
        parameters = [parameter for parameter in in_slots if parameter is not None and parameter.requires_grad]
        end_before(args, list(kwargs.values()))
        may_replay = blocks.replays and blocks.may_replay and not watchers.must_see_operators()
        recorded = self._find_recording(args, kwargs, parameters) if may_replay else ""
        if isinstance(recorded, str):  # there is no recording, so the block is run
            return between_ends(partial(forward, *args, **kwargs), args[0], parameters)
        if self in blocks.called and recorded.backward:
            blocks.give_up("a block is called twice in a pass, so that autograd sums its gradients first")
        blocks.called.add(self)
        blocks.replayed += 1
        if not recorded.output.requires_grad:
            blocks.player.play(recorded.forward)
            watchers.collect(output := blocks.player.new(recorded.output), 0)
            return output
        call = _Held(blocks, recorded, parameters, _list_inputs(args, kwargs))
        return _Output.apply(_Replayed.apply(args[0], blocks.anchor, call), call)

    def _find_recording(self, args: tuple, kwargs: dict[str, Any], parameters: list[Any]) -> BlockPass | str:
        """Return the recording of an equal call, which is made now if there is none, or why there can be none."""
        library = self.blocks.library
        position = self.blocks.player.position
        if type(args[0]) is not FakeTensor or not all(map(_is_plain, parameters)):
            return "its input or a parameter is of another kind"
        try:
            if self._number is None:
                self._number = library.numbers.setdefault(self._compute_signature(), len(library.numbers))
            other_arguments = Signature(position).of((args[1:], kwargs))
        except NotRepeatable as reason:
            return library.passes.setdefault(str(reason), str(reason))
        autocast = torch.is_autocast_enabled("cpu") and torch.get_autocast_dtype("cpu")
        training = [module.training for module in self._modules]
        modes = torch.is_grad_enabled(), autocast, watchers.collected() is None, *training
        parameter_types = [(parameter.shape, parameter.dtype) for parameter in parameters]
        key = self._number, Like.of(args[0]), other_arguments, modes, *parameter_types
        if key not in library.passes or (key in library.by_position and (key, self._positions) not in library.passes):
            with positions_read(self._module) as readers:
                recorded = self._record_dry_run(args, kwargs, parameters)
            library.passes[key] = library.passes[key, self._positions] = recorded  # `by_position` chooses the key
            if readers:
                library.by_position.add(key)
        return library.passes[(key, self._positions) if key in library.by_position else key]

    def _compute_signature(self) -> Hashable:
        return Signature(self.blocks.player.position).of_forward(self._module, self.__wrapped__)

    def _record_dry_run(self, args: tuple, kwargs: dict[str, Any], parameters: list[Any]) -> BlockPass | str:
        """Record the block on new tensors in place of those in its arguments, or return why that is impossible."""
        inputs = _list_inputs(args, kwargs)
        if any(tensor is args[0] or tensor.requires_grad for tensor in inputs[1:]):
            return "several of its inputs need gradients"

        def forward(*tensors: torch.Tensor) -> Any:
            remaining = iter(tensors)
            dry_args, dry_kwargs = tree_map_only(FakeTensor, lambda _: next(remaining), (args, kwargs))
            return self.__wrapped__(*dry_args, **dry_kwargs)

        try:
            before = self._compute_signature()
            recorded = DryRun(self.blocks.player).record(forward, list(map(Like.of, inputs)), parameters)
            return recorded if self._compute_signature() == before else "it changes its own attributes"
        except NotRepeatable as reason:
            return str(reason)


def _list_inputs(args: tuple, kwargs: dict[str, Any]) -> list[Any]:
    if len(args) == 1 and not kwargs:
        return list(args)
    return [leaf for leaf in tree_leaves((args, kwargs)) if isinstance(leaf, FakeTensor)]


class _Held:
    """Holds the memory that a replayed block keeps from its forward pass for its backward pass."""

    def __init__(self, blocks: Blocks, recorded: BlockPass, parameters: list[Any], inputs: list[Any]) -> None:
        self.blocks = blocks
        self.found = recorded
        self.parameters = parameters
        self.storages: dict[Release, torch.UntypedStorage] = {  # each lives until the backward pass releases it
            number: tensor.untyped_storage() for number, tensor in enumerate(inputs) if number in recorded.saves
        }
        self.stand_in: torch.UntypedStorage | None = None  # keeps the result of `watchers.collect` alive
        self.saved_bytes = recorded.forward.net_bytes  # the activations, which the backward tapes free

    def __del__(self) -> None:
        """Free the activations of a pass that never went backward."""
        if self.saved_bytes:
            self.blocks.player.device.memory.play(Tape(net_bytes=-self.saved_bytes))


class _Replayed(torch.autograd.Function):
    """Plays the tapes of a block. It returns a placeholder, from which `_Output` makes the block's output."""

    @staticmethod
    @override
    def forward(ctx: Any, inputs: torch.Tensor, _: torch.Tensor, call: _Held) -> torch.Tensor:
        ctx.held = call
        ctx.set_materialize_grads(False)
        call.blocks.player.play(call.found.forward)
        with torch._C._DisableTorchDispatch():
            return torch.empty(0)

    @staticmethod
    @override
    def backward(ctx: Any, _: None) -> tuple[torch.Tensor | None, None, None]:
        call = ctx.held
        blocks = call.blocks
        recorded = call.found
        if "gradient" not in call.storages:
            blocks.give_up("a block gets no gradient, or goes backward twice")
        call.saved_bytes = 0
        for tape, handover in recorded.backward:
            blocks.player.play(tape)
            if isinstance(handover, tuple):  # a parameter's gradient is complete
                blocks.accumulate(call.parameters[handover[0]], *handover[1:])
            elif handover is not None:  # the block no longer needs this tensor
                del call.storages[handover]
        call.storages.clear()
        return None if recorded.input_gradient is None else blocks.player.new(recorded.input_gradient), None, None


class _Output(torch.autograd.Function):
    """Takes the output's gradient from autograd, which would hold it until the whole block has gone backward."""

    @staticmethod
    @override
    def forward(ctx: Any, _: torch.Tensor, call: _Held) -> torch.Tensor:
        ctx.held = call
        ctx.set_materialize_grads(False)
        output = call.blocks.player.new(call.found.output)
        call.stand_in = watchers.collect(output, call.found.collected_bytes)
        if "output" in call.found.saves:
            call.storages["output"] = output.untyped_storage()
        return output

    @staticmethod
    @override
    def backward(ctx: Any, gradient: torch.Tensor | None) -> tuple[None, None]:
        call = ctx.held
        if gradient is not None:
            end_before(gradient)
            if not call.found.gradient.is_laid_out_as(gradient):
                call.blocks.give_up("the gradient of a block's output is not contiguous")
            call.storages["gradient"] = gradient.untyped_storage()
        return None, None
