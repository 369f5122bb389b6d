"""Records the operators that write to large tensors, in place of running them.

Such a tensor is hollow: an ordinary CPU tensor whose memory is never touched, so that it takes none. Constructors see
the devices, dtypes, ties and generators that they always see. Small tensors are computed at once.

The storage of a hollow tensor has a `Memory`, which lists the writes to it and can replay them (memory.py). So a
constructor that reads a hollow tensor gets its true values. Usually they are computed for one operator only. If the
memory leaves torch, as in `numpy()`, or a write cannot be recorded, the tensor is settled: it gets its values for good.
"""

import mmap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

import torch
from torch import Tensor
from torch.nn.parameter import is_lazy
from torch.overrides import TorchFunctionMode

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import _disable_current_modes, tree_leaves, tree_map_only
from harness.state.deferred.draws import can_skip, draw_part_, skip_
from harness.state.deferred.mapped import MappedFiles
from harness.state.deferred.memory import DeferredCall, Fill, Memory, Recent, View, copy_part_, generator_in

aten = torch.ops.aten
_ALLOCATES = {"empty", "empty_like", "empty_strided", "empty_permuted", "new_empty", "new_empty_strided"}
_READS_NOTHING = {"_unsafe_view", "set_", "is_pinned", "is_same_size", "is_set_to", "_has_compatible_shallow_copy_type"}
_FILLED_BY: dict[str, Callable[..., Tensor]] = {"zeros": Tensor.zero_, "ones": partial(Tensor.fill_, value=1)}
_FILLED_BY |= {"rand": Tensor.uniform_, "randn": Tensor.normal_}
_DRAWS = {aten.normal_.default: Tensor.normal_, aten.uniform_.default: Tensor.uniform_}  # draws.py can skip these
_CONSTANTS = {aten.fill_.Scalar, aten.zero_.default}  # these write the same value to every element
_LEAVES_TORCH = {"numpy", "tolist", "__array__", "__dlpack__", "__reduce_ex__", "share_memory_", "apply_", "map_"}
_DEPTH = 4  # results of longer operator chains, as in a forward pass, are stored instead of recorded
_MARK = 0xFF  # fills a hollow tensor's first 16 bytes, to reveal unrecorded writes; NaN in every floating-point dtype


class NotRecorded(Exception):
    """Something that no dispatch mode sees, such as another thread, has written to a hollow tensor."""


class Recording(DispatchMode):
    """Records the writes to the hollow tensors of one constructor. Storages of at least `min_bytes` are hollow."""

    def __init__(self, min_bytes: int) -> None:
        super().__init__()
        self._min_bytes = max(min_bytes, 1)
        self._files = MappedFiles()
        # The history of each large storage. None stands for an ordinary or settled storage, which holds its values.
        self._memories: WeakKeyDictionary[torch.UntypedStorage, Memory | None] = WeakKeyDictionary()
        self._recent: Recent = {}  # caches the storages that were computed last

    @contextmanager
    def active(self) -> Iterator[None]:
        """Record the operators in a block. Call `settle_all` after dropping the tensors that should stay hollow."""
        try:
            with _Exits(self), self:
                yield
        finally:
            self._recent.clear()

    def view_of(self, tensor: Tensor) -> View | None:
        """Return the current `View` of a hollow or memory-mapped tensor; None for any other tensor.

        Raises:
            NotRecorded: if the tensor's memory was written to without being recorded.
        """
        if not self._is_large(tensor):
            return None
        storage = tensor.untyped_storage()
        if storage not in self._memories:
            self._memories[storage] = self._make_file_memory(storage)
        if (memory := self._memories[storage]) is None:
            return None
        if not memory.is_of_file and (_view_bytes(storage)[:16] != _MARK).any():
            raise NotRecorded("another thread, or native code, writes to its tensors")
        return View.of(tensor, memory)

    @property
    def hollow_bytes(self) -> int:
        """The size of the hollow tensors that are still in use."""
        return sum(memory.nbytes for memory in self._memories.values() if memory and not memory.is_of_file)

    def settle(self, tensor: Tensor) -> None:
        """Materialize a hollow tensor permanently."""
        if self._is_large(tensor):
            self._settle(tensor.untyped_storage())

    def settle_all(self) -> None:
        """Materialize all hollow tensors that are still in use."""
        for storage in list(self._memories):
            self._settle(storage)

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if any(cls.__torch_dispatch__ is not Tensor.__torch_dispatch__ for cls in types):
            return NotImplemented  # the subclass then calls operators on plain tensors, which this mode records
        with torch._C.DisableTorchFunction():
            return self._run(func, args, kwargs or {})

    def _run(self, func: Any, args: tuple, kwargs: dict) -> Any:
        """Record an operator if it can be replayed later, and run it otherwise."""
        name = func.overloadpacket.__name__
        is_reshaped = torch.Tag.inplace_view in func.tags and not name.startswith("resize")  # as by `unsqueeze_`
        if func.is_view or is_reshaped or name in _READS_NOTHING or str(kwargs.get("device")) == "meta":
            return func(*args, **kwargs)  # these operators touch no values
        if name in _ALLOCATES:
            return self._make_hollow(func(*args, **kwargs))
        if (filled := self._allocate_and_fill(name, args, kwargs)) is not None:
            return filled
        tensors = [leaf for leaf in tree_leaves((args, kwargs)) if isinstance(leaf, Tensor)]
        written = [argument.name for argument in func._schema.arguments if argument.is_write]
        # A replay needs the inputs as they are now. Large ones must have a history, and small ones are copied.
        can_record = all(is_plain(arg) and (self.view_of(arg) or not self._is_large(arg)) for arg in tensors)
        if not written and "batch_norm" not in name:  # `batch_norm` writes its statistics without declaring it
            if can_record:
                return self._run_out_of_place(func, args, kwargs, tensors)
            return self._run_now(func, args, kwargs)
        writes_self = written == ["self"] and isinstance(args[0], Tensor)
        if can_record and writes_self and not name.startswith("resize"):
            if func is aten.copy_.default and self.view_of(args[1]) and not self.view_of(args[0]):
                self._adopt(args[0])  # the copy of a hollow tensor becomes hollow too
            if target := self.view_of(args[0]):
                target.memory.writes.append(self._record_write(target, func, args, kwargs))
                return args[0]
        # The write cannot be recorded, so the tensors that it may change get their values for good.
        for tensor in tensors[:1] if writes_self else tensors:
            self.settle(tensor)
        return self._run_now(func, args, kwargs)

    def _allocate_and_fill(self, name: str, args: tuple, kwargs: dict) -> Tensor | None:
        """Run an operator such as `randn` or `clone` as an allocation and a fill; None for other operators."""
        options = {key: value for key, value in kwargs.items() if key not in ("generator", "non_blocking")}
        has_unusual_input = args and isinstance(args[0], Tensor) and not is_plain(args[0])
        if "out" in options or "names" in options or has_unusual_input:
            return None
        if name in ("clone", "_to_copy") and self.view_of(args[0]):
            tensor = self._make_hollow(aten.empty_like(args[0], **options))
            return self._run(aten.copy_.default, (tensor, args[0]), {})
        fill_ = _FILLED_BY.get(name.removesuffix("_like"))
        if fill_ is None or options.get("layout") not in (None, torch.strided):
            return None
        tensor = (aten.empty_like if name.endswith("_like") else aten.empty.memory_format)(*args, **options)
        if not self._is_large(tensor):
            return None
        self._make_hollow(tensor)
        with self:  # torch leaves a mode while that handles an operator, but the fill must be recorded too
            return fill_(tensor, **{key: kwargs[key] for key in kwargs.keys() & {"generator"}})

    def _record_write(self, target: View, func: Any, args: tuple, kwargs: dict) -> Fill | DeferredCall:
        """Return the record of an in-place operator: a `Fill` if any slice can be replayed alone."""
        state = _read_generator_state(func, args, kwargs)
        is_contiguous = args[0].is_contiguous()
        # Random draws, constants and copies can be sliced. A draw is skipped, which still advances its generator.
        if is_contiguous and state is not None and func in _DRAWS and can_skip(_DRAWS[func], target.dtype):
            count = args[0].numel()
            rest = args[1:]

            def draw(part: Tensor, generator: torch.Generator) -> Tensor:
                return func(part, *rest, generator=generator)

            skip_(_find_generator(args, kwargs), draw, target.dtype, count)  # later draws get their usual numbers
            return Fill(target, lambda part, first: draw_part_(part, first, count, draw, generator_in(state)))
        if is_contiguous and func in _CONSTANTS:
            constant = args[1:]
            return Fill(target, lambda part, first: func(part, *constant))
        is_copy = func is aten.copy_.default and args[0].shape == args[1].shape
        if is_copy and is_contiguous and args[1].is_contiguous() and (source := self.view_of(args[1])):
            return Fill(target, partial(copy_part_, source))
        frozen_args = self._freeze_arguments(args)
        frozen_kwargs = self._freeze_arguments(kwargs)
        call = DeferredCall(target, func, frozen_args, frozen_kwargs, None, state, overwrites=is_copy and is_contiguous)
        # Run the operator now as well, and drop its result, since it may advance a generator or raise an error.
        if state is not None or not (is_copy or torch.Tag.pointwise in func.tags):
            self._run_now(func, (target.value({}), *args[1:]), kwargs)
        return call

    def _run_out_of_place(self, func: Any, args: tuple, kwargs: dict, tensors: list[Tensor]) -> Any:
        """Return the results of an operator that writes to no argument. Large ones are hollow."""
        views = [view for view in map(self.view_of, tensors) if view]
        # The length of the chain of operators behind the result. Pointwise ones do not count.
        depth = max((view.memory.depth for view in views), default=0) + (torch.Tag.pointwise not in func.tags)
        if depth > _DEPTH:
            return self._run_now(func, args, kwargs)
        state = _read_generator_state(func, args, kwargs)
        frozen_args, frozen_kwargs = self._freeze_arguments((args, kwargs))
        shapes = {tensor.shape for tensor in tensors if tensor.ndim}
        is_simple = torch.Tag.pointwise in func.tags and len(shapes) == 1 == len(func._schema.returns) and state is None
        if is_simple and all(tensor.is_contiguous() for tensor in tensors) and views:
            # Arguments of one element give the result's dtype, so a large result need not be computed.
            tiny_args, tiny_kwargs = tree_map_only(
                Tensor, lambda tensor: tensor.new_ones(1) if tensor.ndim else tensor.new_ones(()), (args, kwargs)
            )
            result = torch.empty(shapes.pop(), dtype=func(*tiny_args, **tiny_kwargs).dtype, device="cpu")
            result = result if self._is_large(result) else self._run_now(func, args, kwargs)
        else:
            result = self._run_now(func, args, kwargs)
        positions = {id(leaf): position for position, leaf in enumerate(tree_leaves(result))}

        def record_output(output: Tensor) -> Tensor:
            """Return a hollow tensor whose history is this call, in place of a large output."""
            if not self._is_large(output):
                return output
            tensor = torch.empty_strided(output.shape, output.stride(), dtype=output.dtype, device="cpu")
            self._make_hollow(tensor)
            if (target := self.view_of(tensor)) is None:
                return output
            target.memory.depth = depth
            # Record the dtype, since the default may have changed by the time of the replay.
            dtype = {"dtype": output.dtype} if not tensors else {}
            call = DeferredCall(target, func, frozen_args, frozen_kwargs | dtype, positions[id(output)], state)
            target.memory.writes.append(call)
            return tensor

        return tree_map_only(Tensor, record_output, result) if any(map(self._is_large, tree_leaves(result))) else result

    def _run_now(self, func: Any, args: tuple, kwargs: dict) -> Any:
        """Run an operator at once, on the computed values of its arguments."""

        def value(tensor: Tensor) -> Tensor:
            return view.value(self._recent) if (view := self.view_of(tensor)) else tensor

        args, kwargs = tree_map_only(Tensor, value, (args, kwargs))
        return func(*args, **kwargs)

    def _freeze_arguments(self, arguments: Any) -> Any:
        """Return arguments that later writes cannot change: a `View` of each hollow tensor, and a copy of others."""
        return tree_map_only(Tensor, lambda tensor: self.view_of(tensor) or tensor.detach().clone(), arguments)

    def _is_large(self, value: object) -> bool:
        return isinstance(value, Tensor) and is_plain(value) and value.untyped_storage().nbytes() >= self._min_bytes

    def _make_hollow(self, new: Tensor) -> Tensor:
        """Make a large new tensor hollow. Return the tensor."""
        if self._is_large(new):
            # It gets pages of its own. In malloc's heap it would leave holes, which fill up over time.
            pages = mmap.mmap(-1, new.untyped_storage().nbytes(), flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
            new.set_(torch.frombuffer(pages, dtype=torch.uint8).untyped_storage(), 0, new.shape, new.stride())
            self._begin_history(new.untyped_storage())
        return new

    def _begin_history(self, storage: torch.UntypedStorage) -> None:
        self._memories[storage] = Memory(storage.nbytes())
        _view_bytes(storage)[:16] = _MARK

    def _adopt(self, target: Tensor) -> None:
        """Make a tensor hollow before it is overwritten, since `copy.deepcopy` allocates without an operator."""
        storage = target.untyped_storage()
        is_whole = target.is_contiguous() and target.nbytes == storage.nbytes()
        if is_whole and storage.resizable() and self._is_large(target):
            self._begin_history(storage)

    def _make_file_memory(self, storage: torch.UntypedStorage) -> Memory | None:
        """Return the history of a storage that is mapped from a file; None for any other storage."""
        if storage.resizable() or (location := self._files.find(storage)) is None:
            return None
        memory = Memory(storage.nbytes(), is_of_file=True)
        memory.writes.append(Fill(memory.whole(), partial(location[0].read_, location[1])))
        return memory

    def _settle(self, storage: torch.UntypedStorage) -> None:
        memory, self._memories[storage] = self._memories.get(storage), None
        if memory is not None and (not memory.is_of_file or len(memory.writes) > 1):  # an unchanged file has the values
            _view_bytes(storage).copy_(memory.whole().value({}))


class _Exits(TorchFunctionMode):
    """Materializes a tensor whose memory is about to be read without an operator, as by `numpy()`."""

    def __init__(self, recording: Recording) -> None:
        super().__init__()
        self._recording = recording

    def __torch_function__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if getattr(func, "__name__", "") in _LEAVES_TORCH:
            with _disable_current_modes(), torch._C.DisableTorchFunction():
                self._recording.settle(args[0])
        return func(*args, **(kwargs or {}))


def is_plain(tensor: Tensor) -> bool:
    """Return whether a tensor is a plain dense CPU tensor, whose bytes alone give its values."""
    if type(tensor).__torch_dispatch__ is not Tensor.__torch_dispatch__ or is_lazy(tensor):
        return False
    is_dense = tensor.layout == torch.strided and not (tensor.is_quantized or tensor.is_nested or tensor.is_conj())
    return is_dense and tensor.is_cpu and not tensor.is_neg()


def _view_bytes(storage: torch.UntypedStorage) -> Tensor:
    return torch.empty(0, dtype=torch.uint8, device="cpu").set_(storage)


def _find_generator(args: tuple, kwargs: dict) -> torch.Generator:
    generators = (argument for argument in (*args, *kwargs.values()) if isinstance(argument, torch.Generator))
    return next(generators, torch.default_generator)


def _read_generator_state(func: Any, args: tuple, kwargs: dict) -> Tensor | None:
    return _find_generator(args, kwargs).get_state() if torch.Tag.nondeterministic_seeded in func.tags else None
