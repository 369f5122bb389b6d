"""Records the behaviour of a model's modules in one forward pass, which decides how the model can be split."""

import copy
import random
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn import functional
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakIdKeyDictionary

from algorithms.parts.split_models.equal_blocks import fill_in_, skip_equal_blocks_
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import FakeTensor, _disable_current_modes, tree_leaves
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.problems.outline import shapes_of
from harness.state.attributes import counters
from harness.state.buffers import ChangedBuffers
from harness.state.random_streams import GeneratorStates

Stack = tuple[str, ...]  # the names of the running modules, outermost first; empty in the problem's own code

# the methods and functions by which Python code reads the values of a tensor
_READS = {"__array__", "__bool__", "__contains__", "__float__", "__index__", "__int__", "item", "numpy", "tolist"}
_READS |= {"allclose", "equal", "is_nonzero"}


@dataclass
class ForwardTrace:
    """The record of a forward pass. Modules, parameters and buffers have the names of the unsplit model.

    Args:
        called: the modules that ran, in order.
        branches: the stacks in which Python code read a tensor's values or drew a random number, so that ranks may take
            different paths.
        readers: the stacks in which each parameter was read.
        layers: for each parameter, the children of the model that contain it.
        uses: how many operators combined each parameter with activations.
        leaky: the modules whose activations were used elsewhere without being returned, such as an auxiliary loss.
        changed_buffers: the buffers that the pass changed.
        changed_parameters: the parameters that the pass changed, as an embedding with `max_norm` does.
        draws: the shapes of the random tensors that each module drew itself.
        attends: the stacks in which `scaled_dot_product_attention` was called.
        trains_masks: the stacks in which the attention mask required a gradient.
        counts: the modules in which the pass changed a Python number, such as a step counter.
        may_change: whether later passes may behave differently, since they run a user's code.
        repeated: the modules that ran again after a call without autograd, such as one in a reentrant checkpoint.
    """

    called: list[str] = field(default_factory=list)
    branches: set[Stack] = field(default_factory=set)
    readers: dict[str, set[Stack]] = field(default_factory=dict)
    layers: dict[str, set[str]] = field(default_factory=dict)
    uses: Counter[str] = field(default_factory=Counter)
    leaky: set[str] = field(default_factory=set)
    changed_buffers: list[str] = field(default_factory=list)
    changed_parameters: list[str] = field(default_factory=list)
    draws: dict[str, list[torch.Size]] = field(default_factory=dict)
    counts: set[str] = field(default_factory=set)
    may_change: bool = False
    attends: set[Stack] = field(default_factory=set)
    trains_masks: set[Stack] = field(default_factory=set)
    repeated: set[str] = field(default_factory=set)


@cached_on_problem
def trace_of(problem: Problem) -> ForwardTrace:
    """Return the trace of a problem's loss. A fake `nn.Sequential` needs none: its layers cannot read values."""
    if problem.is_fake and type(shapes_of(problem)) is nn.Sequential:
        return ForwardTrace()
    # Compute both properties now: their passes load the data, which must not be recorded as a branch.
    _ = problem.traits, problem.loss_terms
    with dry_run_model(problem) as model:
        skipped = skip_equal_blocks_(model) if problem.is_fake else {}
        trace = record_trace(problem, model)
        fill_in_(trace, skipped)  # a skipped block gets the entries of the block that it equals
        return trace


def record_trace(problem: Problem, model: nn.Module) -> ForwardTrace:
    """Return the trace of the loss of a dry run's model."""
    recorder = _Tracer(model)
    traced = copy.copy(problem)
    samples = first_samples(problem)
    vars(traced)["gather"] = partial(recorder.gather, problem.gather)  # tells the recorder when a batch is being read
    buffers = None if problem.is_fake else ChangedBuffers(model, frozen_too=False)
    versions = {name: parameter._version for name, parameter in model.named_parameters()}
    counters_before = {} if problem.is_fake else counters(model.named_modules())
    with ExitStack() as hooks, _ValueReads(recorder.branch, recorder.attend), recorder:
        for name, module in model.named_modules():
            if isinstance(module, torch.jit.ScriptModule):  # it takes no hooks
                place = f"the module {name}" if name else "the model"
                fix = "build it without torch.jit, or use algorithm=ddp"
                raise UserError(f"{place} is a TorchScript module, so its layers cannot be split or replaced: {fix}")
            hooks.enter_context(module.register_forward_pre_hook(partial(recorder.enter, name), prepend=True))
            hooks.enter_context(module.register_forward_hook(recorder.leave))
        traced.loss(model, samples)
        recorder.check_generators()
    trace = recorder.trace
    trace.changed_buffers = list(buffers.copies()) if buffers else []
    parameters = model.named_parameters()
    trace.changed_parameters = [name for name, parameter in parameters if parameter._version != versions[name]]
    counters_after = {} if problem.is_fake else counters(model.named_modules())
    trace.counts = {path for (path, _), _ in counters_after.items() - counters_before.items()}
    trace.may_change = problem.runs_user_code and not problem.is_fake
    return trace


def tensors_in(tree: Any) -> list[torch.Tensor]:
    """Return the tensors in nested tuples, lists and dicts."""
    return [leaf for leaf in tree_leaves(tree) if isinstance(leaf, torch.Tensor)]


class _ValueReads(TorchFunctionMode):
    """Reports calls that read a tensor's values in Python, such as `item`, and calls of attention."""

    def __init__(self, report: Callable[[], None], attend: Callable[[Any], None]) -> None:
        super().__init__()
        self._report = report
        self._attend = attend

    def __torch_function__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if getattr(func, "__name__", "") in _READS:
            self._report()
        elif func is functional.scaled_dot_product_attention:
            self._attend(args[3] if args[3:] else (kwargs or {}).get("attn_mask"))  # the mask is the fourth argument
        elif func is functional.multi_head_attention_forward and not (kwargs or {}).get("need_weights", True):
            self._attend((kwargs or {}).get("attn_mask"))
        return func(*args, **(kwargs or {}))


class _Tracer(DispatchMode):
    """Fills a trace from module hooks and operators.

    The hooks `enter` and `leave` keep the stack of running modules, and each event is recorded under that stack. A draw
    from the generators of Python or numpy calls no hook, so `check_generators` compares their states between modules.
    While `gather` reads a batch, neither branches nor the flow of tensors are recorded.
    """

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.trace = ForwardTrace()
        self._model = model
        self._generators = _read_python_generators()
        self._gathering = False
        self._stack: Stack = ()
        self._without_autograd: set[str] = set()  # the modules that have run while autograd was off
        self._made_in = WeakIdKeyDictionary()  # for each activation, the module stack in which it may be used
        # For each tensor that is computed from parameters alone, the names of these parameters.
        self._sources = WeakIdKeyDictionary()
        self._names = {id(parameter): name for name, parameter in model.named_parameters()}
        for name, parameter in model.named_parameters():
            self._sources[parameter] = {name}
        for name, parameter in model.named_parameters(remove_duplicate=False):
            self.trace.layers.setdefault(self._names[id(parameter)], set()).add(name.partition(".")[0])

    def enter(self, name: str, *_: Any) -> None:
        self.check_generators()
        self._stack += (name,)
        self.trace.called.append(name)
        if name in self._without_autograd:
            self.trace.repeated.add(name)
        if not torch.is_grad_enabled():
            self._without_autograd.add(name)

    def leave(self, module: nn.Module, inputs: Any, outputs: Any) -> None:
        self.check_generators()
        self._stack = self._stack[:-1]
        returned = tensors_in(outputs)
        # After a write to a view of a fake tensor, autograd makes the view again from its base.
        bases = [tensor._base for tensor in returned if isinstance(tensor, FakeTensor) and tensor._base is not None]
        for tensor in (*returned, *bases):  # the caller of a module may use its outputs, so that is no leak
            self._made_in[tensor] = self._made_in.get(tensor, ())[: len(self._stack)]

    def gather(self, gather: Callable[[torch.Tensor], Any], samples: torch.Tensor) -> Any:
        self.check_generators()
        self._gathering = True
        rows = gather(samples)
        self._gathering = False
        self._generators = _read_python_generators()  # the draws of an augmentation are no branch
        return rows

    def attend(self, mask: torch.Tensor | None) -> None:
        self.trace.attends.add(self._stack)
        if mask is not None and mask.requires_grad:
            self.trace.trains_masks.add(self._stack)

    def check_generators(self) -> None:
        before = self._generators
        self._generators = _read_python_generators()
        if before != self._generators:
            self.branch()

    def branch(self) -> None:
        if not self._gathering and not (self._stack and _only_builds_masks(self._model.get_submodule(self._stack[-1]))):
            self.trace.branches.add(self._stack)

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if func is torch.ops.prim.device.default:  # a fake tensor is asked for its device
            return func(*args)
        state = _read_torch_generators() if torch.Tag.nondeterministic_seeded in func.tags else None
        result = func(*args, **(kwargs or {}))
        inputs = tensors_in((args, kwargs))
        outputs = tensors_in(result)
        if self._gathering or not outputs:
            return result
        if state is not None and self._stack and state != _read_torch_generators():
            self.trace.draws.setdefault(self._stack[-1], []).append(outputs[0].shape)
        by_integers = func is torch.ops.aten.index.Tensor and all(index.dtype != torch.bool for index in inputs[1:])
        if torch.Tag.dynamic_output_shape in func.tags and not by_integers:
            self.branch()  # the output's shape depends on values
        self._follow_tensors(inputs, outputs)
        return result

    def _follow_tensors(self, inputs: list[torch.Tensor], outputs: list[torch.Tensor]) -> None:
        """Record which parameters and activations an operator has read, and where its outputs come from."""
        for tensor in inputs:
            if id(tensor) in self._names:
                self.trace.readers.setdefault(self._names[id(tensor)], set()).add(self._stack)
            elif tensor.requires_grad:  # an activation leaks if it is read after the module that made it has returned
                self.trace.leaky |= set(self._made_in.get(tensor, ())) - set(self._stack)
        sources = {name for tensor in inputs for name in self._sources.get(tensor, ())}
        has_activations = any(tensor not in self._sources for tensor in inputs)
        if has_activations:
            self.trace.uses.update(sources)
        for tensor in outputs:
            self._made_in.setdefault(tensor, self._stack)
            if sources and not has_activations:
                self._sources[tensor] = sources


def _only_builds_masks(module: nn.Module) -> bool:
    """Return whether a module is Hugging Face code that reads values only for masks and positions."""
    # The module is the model around the blocks, or has no parameters. With LayerDrop it also skips blocks at random.
    around_blocks = hasattr(module, "base_model") or next(module.parameters(), None) is None
    return type(module).__module__.startswith("transformers.") and around_blocks and not getattr(module, "layerdrop", 0)


def _read_python_generators() -> tuple[Any, ...]:
    numpy_state: Any = np.random.get_state()
    return random.getstate(), numpy_state[1].tobytes(), numpy_state[2:]  # `!=` can compare bytes, but not an array


def _read_torch_generators() -> bytes:
    with _disable_current_modes(), torch._C.DisableTorchFunction():
        states = GeneratorStates.now(torch_only=True)
        return b"".join(state.numpy().tobytes() for state in (states.cpu, states.cuda) if state is not None)
