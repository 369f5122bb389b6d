"""Checks that context parallelism can split a model and its sequences.

A real run compares split and unsplit blocks (`dry_run.py`). A prediction has fake tensors, with no values to compare,
so it only checks that a decoder's blocks call `scaled_dot_product_attention`.
"""

from typing import Any

from torch import nn

from algorithms.parts.context.chunks import Chunks
from algorithms.parts.context.dry_run import AttentionSizes, find_sizes
from algorithms.parts.context.plan import ContextRefused, context_plan, is_built_in, refuse_context
from algorithms.parts.split_models.mesh import MeshSizes
from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from harness.environment.torch_private import require
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.outline import shapes_of
from harness.problems.structure.decoders import list_layer_values

# the fewest positions per rank worth splitting; published runs with context parallelism have as many or more
_LONG = 8192


def allows_both(problem: Problem, shape: MeshSizes) -> bool:
    """Return whether sequence parallelism can further shard a rank's positions under context parallelism."""
    if shape.context == 1:
        return True
    return context_plan(problem).cuts_tokens and (problem.tokens_per_sample or 0) % (shape.context * shape.tensor) == 0


def is_worth_doubling(problem: Problem, shape: MeshSizes) -> bool:
    """Return whether the sequences are long enough, and divisible, for twice the workers along the context axis."""
    length = problem.tokens_per_sample or 0
    ranks = 2 * shape.context
    parts = 2 * ranks * shape.tensor  # a ring has two chunks per rank, and sequence parallelism shards them further
    if length < ranks * _LONG or length % parts != 0:
        return False
    try:
        return context_plan(problem).cuts_tokens
    except UserError:
        return False


def check_context(
    problem: Problem, shape: MeshSizes, is_ring: bool, sequence_parallel: bool, names: SettingNames = ALGORITHM_NAMES
) -> list[str]:
    """Refuse a model or a length that the workers along the context axis cannot split, and return warnings."""
    field = f"{names.prefix}.mesh.context"
    chunks = Chunks(shape.context, shape.context - 1, is_ring)  # those of the last rank, which the dry run tests
    if is_ring:
        require("ring attention")  # checks that this torch has the private functions that it uses
    try:
        plan = context_plan(problem)
        if not is_built_in(problem):
            _check_trace(problem, field)
        sizes = _read_sizes(problem) if problem.is_fake or is_built_in(problem) else find_sizes(problem, chunks)
    except ContextRefused as error:
        refuse_context(error.needs, error.fix, field)
    if sizes is not None:
        _check_sizes(sizes, shape, chunks, names)
    if sequence_parallel and shape.tensor > 1 and not allows_both(problem, shape):
        ranks = f"positions that {field} x {names.prefix}.mesh.tensor = {shape.context * shape.tensor} divides"
        needs = ranks if plan.cuts_tokens else f"a built-in model or a decoder, and its plain loss, with {field}"
        raise UserError(f"{names.prefix}.sequence_parallel=true needs {needs}: set it to false")
    notes = [f"{field} was not tried on this model, since a whole sequence does not fit"] if sizes is None else []
    if not plan.cuts_tokens:  # only the blocks are split, and not the model's inputs and targets; see `plan.py`
        note = f"{field} splits {plan.blocks[0]} to {plan.blocks[-1]}; other modules and the loss get full sequences"
        notes.append(f"{note} (docs/guides/splitting.md)")
    return notes


def _read_sizes(problem: Any) -> AttentionSizes:
    """Return the length and the numbers of heads that a problem or its model's config states, without a dry run."""
    config = getattr(shapes_of(problem), "config", None)
    text = config.get_text_config() if config is not None and hasattr(config, "get_text_config") else None
    heads = [problem.heads] if getattr(problem, "heads", None) else list_layer_values(text, "num_attention_heads")
    # A size of 0 is unknown, and passes every check.
    return AttentionSizes(problem.tokens_per_sample or 0, frozenset(heads or [0]))


def _check_sizes(sizes: AttentionSizes, shape: MeshSizes, chunks: Chunks, names: SettingNames) -> None:
    """Refuse a length that the chunks do not divide, and with all-to-alls, heads that the ranks do not divide."""
    field = f"{names.prefix}.mesh.context"
    chunks_per_rank = len(chunks.numbers())
    if sizes.length % chunks.count:
        fitting = [size for size in range(2, shape.context) if sizes.length % (chunks_per_rank * size) == 0]
        fewer = max(fitting, default=1)
        split = f"{field}={shape.context} cuts a sequence into {chunks.count} chunks"
        fix = f"use a length that is a multiple of {chunks.count}, or set {field}={fewer}"
        raise UserError(f"{split}, which must divide its {sizes.length} positions: {fix}")
    if chunks.is_balanced:  # only ring attention has balanced chunks, and it does not divide the heads
        return
    for heads in sorted(sizes.heads):
        ranks = shape.context * shape.tensor
        if heads % ranks:
            product = f"{field} x {names.prefix}.mesh.tensor" if shape.tensor > 1 else field
            needs = f"heads that {product} = {ranks} divides"
            raise UserError(f"{names.prefix}.context_attention=all_to_all needs {needs}, got {heads}: set it to ring")


def _check_trace(problem: Problem, field: str) -> None:
    """Refuse a model whose traced pass shows faults that comparing the blocks' outputs would miss."""
    blocks = context_plan(problem).blocks
    trace = trace_of(problem)  # a stack in a trace lists the names of the running modules, outermost first
    faults = {name: "is called more than once" for name in blocks if trace.called.count(name) > 1}
    faults |= {name: "keeps a result for later, such as an auxiliary loss" for name in blocks if name in trace.leaky}
    faults |= {stack[-1]: "trains the mask of its attention" for stack in trace.trains_masks}
    for name in trace.changed_buffers:
        if any(name.startswith(f"{block}.") for block in blocks):
            faults[name] = "is a buffer that would be updated from only one shard of a sequence"
    if any(term.is_injected for term in problem.loss_terms.terms.values()):
        faults["the model"] = "adds the gradient of an auxiliary loss"
    model = shapes_of(problem)
    owner = blocks[0].rpartition(".")[0]  # the module whose `forward` calls the blocks; "" for the model itself
    if isinstance(model.get_submodule(owner), nn.ModuleList):
        owner = owner.rpartition(".")[0]
    # Python code in the owner that reads values may skip a block. Torch's own modules read only masks, so they pass.
    is_from_torch = type(model.get_submodule(owner)).__module__.startswith("torch.nn.")
    if not is_from_torch and any(stack and stack[-1] == owner for stack in trace.branches):
        faults[owner or "the model's `forward`"] = "reads values or random numbers in Python, and may skip a block"
    if faults:
        name, fault = next(iter(faults.items()))
        raise UserError(f"{field} cannot split the sequences of this model, since {name} {fault}: set {field}=1")
