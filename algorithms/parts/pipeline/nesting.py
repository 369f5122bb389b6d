"""Lets a pipeline cut inside nested `nn.Sequential`s, such as a model's features and its classifier.

To open a nested `nn.Sequential` is to put its layers in its place in the chain of layers that is cut into stages. The
outermost layers are the blocks that the model's author has chosen, so nested ones are opened only if those are too few
for the stages. The model itself does not change: its weights keep their names.

With tensor or context parallelism nothing is opened, since these know only the outputs of the outermost layers.
"""

from itertools import accumulate, takewhile

from torch import nn

from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.stages import find_units, most_stages
from algorithms.parts.split_models.trace import ForwardTrace, trace_of
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, get_dry_run_results
from harness.problems.layered import Layered
from harness.problems.outline import model_to_look_at, outlines
from harness.problems.structure.chain import chain_of, list_layers


def open_nested_layers(problem: Layered, num_stages: int) -> Layered:
    """Return the problem, or a copy whose chain has the nested layers if the stages need them."""
    if num_stages <= most_stages(problem) or not problem.may_open_layers:
        return problem
    return problem.copy_with_opened_layers(_find_openable(problem))


def has_needed_nested_layers(problem: Problem) -> bool:
    """Return whether any check of a problem has asked for more stages than its outermost layers give."""
    cache_key = (_find_openable.__name__,)  # `cached_on_problem` stores this key once `_find_openable` has been called
    return cache_key in get_dry_run_results(problem)


@cached_on_problem
def _find_openable(problem: Layered) -> frozenset[str]:
    """Return the names of the nested `nn.Sequential`s between whose layers a stage may end."""
    model = model_to_look_at(problem)
    if not isinstance(model, nn.Sequential) or problem.has_chunked_loss or why_no_chain(problem):
        return frozenset()
    trace = trace_of(problem)
    opened = set()
    for name, module in model.named_modules():
        if name and _only_calls_layers(module) and _has_separate_layers(model, name, trace):
            opened.add(name)
    while True:  # close containers again until every possible cut has a single tensor crossing it
        uncuttable = _find_uncuttable(problem, model, frozenset(opened))
        if uncuttable is None:
            return frozenset(opened)
        if uncuttable not in opened:  # the outermost chain itself passes on several tensors there
            return frozenset()
        opened.remove(uncuttable)


def _only_calls_layers(module: nn.Module) -> bool:
    """Return whether calling a module's layers one after the other is all that the module does."""
    if not isinstance(module, nn.Sequential) or "forward" in vars(module):
        return False
    kind = type(module)
    is_plain = kind.forward is nn.Sequential.forward and kind.__call__ is nn.Sequential.__call__
    hooks = module._forward_hooks, module._forward_pre_hooks, module._backward_hooks, module._backward_pre_hooks
    has_own_tensors = module._parameters or module._buffers
    return is_plain and not any(hooks) and not has_own_tensors


def _has_separate_layers(model: nn.Module, name: str, trace: ForwardTrace) -> bool:
    """Return whether each layer of a container reads only its own parameters, and returns all that others use."""
    layers = set(model.get_submodule(name).children())
    if any(model.get_submodule(leaky) in layers for leaky in trace.leaky):  # its activations bypass its output
        return False
    for parameter, stacks in trace.readers.items():
        for stack in stacks:  # the names of the modules that were running when the parameter was read, outermost first
            if name in stack[:-1]:  # the reader was inside the container, whose layer is the next name in the stack
                layer = model.get_submodule(stack[stack.index(name) + 1])
                if model.get_parameter(parameter) not in set(layer.parameters()):
                    return False
    return True


def _find_uncuttable(problem: Layered, model: nn.Sequential, opened: frozenset[str]) -> str | None:
    """Return the name of a container in which a unit (see stages.py) does not return one tensor; None if all do."""
    paths = [path for path, _ in list_layers(model, opened)]
    layer_outputs = outlines(problem.copy_with_opened_layers(opened), samples=2)  # each layer's shape and dtype
    units = find_units(chain_of(model, opened=opened))
    for cut in accumulate(map(len, units[:-1])):  # the index of the first layer after each possible cut
        if layer_outputs[cut - 1].dtype is None:  # the output is not one tensor
            # The container is the common prefix of the two layers' paths: "body.1" for "body.1.0" and "body.1.1".
            pairs = zip(paths[cut - 1].split("."), paths[cut].split("."), strict=False)
            return ".".join(first for first, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))
    return None
