"""Groups torch's operators by what they do."""

from functools import cache
from typing import Any

import torch

from harness.environment.torch_private import is_traceable_wrapper_subclass_type

# operators that use only the shape of their first argument
LIKE = ("empty_like", "full_like", "ones_like", "rand_like", "randn_like", "zeros_like")
NEW = ("new_empty", "new_empty_strided", "new_full", "new_ones", "new_zeros")
# operators that write nothing
ALLOCATE = ("empty", "empty_like", "empty_permuted", "empty_strided", "new_empty", "new_empty_strided")

# operators that move values and compute nothing
MOVE = {"_to_copy", "cat", "clone", "constant_pad_nd", "copy_", "embedding", "fill_", "flip", "full_like", "gather"}
MOVE |= {"index", "index_put_", "index_select", "new_full", "new_ones", "new_zeros", "ones_like", "repeat", "roll"}
MOVE |= {"scatter", "scatter_", "select_backward", "slice_backward", "stack", "tril", "triu", "zero_", "zeros_like"}

# operators that read only as much of their first argument as they write, and operators that write it without reading it
PICK = {"embedding", "gather", "index", "index_select", "take"}
OVERWRITE = {"bernoulli_", "copy_", "exponential_", "fill_", "normal_", "random_", "uniform_", "zero_"}
OVERWRITE |= {"_foreach_copy_", "_foreach_zero_"}

# views that torch does not declare as such
ALIAS = {torch.ops.aten._unsafe_view.default, torch.ops.aten.unsafe_split.Tensor}


@cache
def effects(operator: Any) -> tuple[frozenset[int | str], frozenset[int | str]]:
    """Return the arguments an operator writes, and those (`out=`) it writes without reading, as positions and names."""
    writes: set[int | str] = set()
    fills: set[int | str] = set()
    for position, argument in enumerate(operator._schema.arguments):
        if argument.alias_info is not None and argument.alias_info.is_write:
            writes |= {position, argument.name}
            if argument.kwarg_only:
                fills |= {position, argument.name}
    return frozenset(writes), frozenset(fills)


@cache
def wraps_others(kind: type) -> bool:
    """Return whether tensors of this kind, such as DTensor, wrap other tensors and compute with these."""
    return is_traceable_wrapper_subclass_type(kind)
