"""Rewrite a Triton function so that Python runs it as Triton's compiler reads it.

The compiler makes tensors of assigned numbers and of loop variables, and applies `and`, `or`, `not`, `min`, `max` and
chained comparisons to each element. Triton's own interpreter does only some of this.
"""

import ast
import inspect
import textwrap
from collections.abc import Callable, Iterator
from functools import cache, partial, reduce
from itertools import pairwise
from types import FunctionType
from typing import Any

import triton.language as tl
from triton.language.extra import cuda, libdevice
from triton.runtime import interpreter
from triton.runtime.interpreter import interpreter_semantic as semantic

from harness.environment.patching import patch


def patch_language() -> None:
    """Let the functions of `triton.language` compute with the interpreter, permanently."""
    if pointer := getattr(tl.core, "_block_ptr", None):  # only in triton 3.8, whose interpreter omits its `advance`
        advance = pointer.advance  # like each builtin, it computes with whatever it gets as `_semantic`
        patch(pointer, "advance", lambda block, offsets, _semantic=None: advance(block, offsets, _semantic=semantic))
    # `_patch_lang` patches the modules that it finds among a function's globals, so we pass a dummy function.
    interpreter._patch_lang(FunctionType((lambda: None).__code__, {"tl": tl, "core": tl.core}))
    patch(cuda, "gdc_wait", lambda: None)  # these two order overlapping kernels, and here kernels never overlap
    patch(cuda, "gdc_launch_dependents", lambda: None)
    for module in (cuda, cuda.libdevice, libdevice):
        interpreted = {name: _bind_to_interpreter(value) for name, value in vars(module).items()}
        for name, value in interpreted.items():
            if value is not getattr(module, name):
                patch(module, name, value)


def _bind_to_interpreter(target: Any) -> Any:
    """Return a function of Triton's language in the form that the interpreter can run, and anything else as it is."""
    if not isinstance(target, FunctionType):
        return target
    if target.__module__ == libdevice.__name__:  # a stub without a body, for which the compiler takes CUDA's version
        return _bind_to_interpreter(getattr(cuda.libdevice, target.__name__, None))
    if target.__module__ == f"{cuda.__name__}.gdc":  # `patch_language` has replaced these by functions that do nothing
        return getattr(cuda, target.__name__)
    return partial(target, _semantic=semantic) if tl.core.is_builtin(target) else target


@cache
def rewritten(function: FunctionType) -> Callable[..., Any]:
    """Compile a kernel's source again, without decorators and annotations, and with the changes of `_Rewriter`."""
    lines, first_line = inspect.getsourcelines(function)
    tree = ast.parse(textwrap.dedent("".join(lines)))
    definition: Any = tree.body[0]
    definition.decorator_list = []
    definition.returns = None
    definition.args.defaults = []  # their values are copied below
    definition.args.kw_defaults = [None] * len(definition.args.kwonlyargs)
    for argument in definition.args.args + definition.args.kwonlyargs:
        argument.annotation = None
    tree = ast.increment_lineno(ast.fix_missing_locations(_Rewriter().visit(tree)), first_line - 1)
    visible_names = function.__globals__ | dict(inspect.getclosurevars(function).nonlocals)
    names = _BUILTINS | {name: _bind_to_interpreter(value) for name, value in visible_names.items()}
    defined: dict[str, Any] = {}
    exec(compile(tree, function.__code__.co_filename, "exec"), names, defined)
    defined[definition.name].__defaults__ = function.__defaults__
    defined[definition.name].__kwdefaults__ = function.__kwdefaults__
    return defined[definition.name]


def _make_helper_call(name: str, *arguments: ast.expr) -> ast.Call:
    return ast.Call(ast.Name(f"_twinclock_{name}", ast.Load()), list(arguments), [])  # `_BUILTINS` defines the name


def _make_lambda(names: list[str], body: ast.expr) -> ast.Lambda:
    parameters = [ast.arg(name) for name in names]
    return ast.Lambda(ast.arguments(posonlyargs=[], args=parameters, kwonlyargs=[], kw_defaults=[], defaults=[]), body)


class _Rewriter(ast.NodeTransformer):
    def visit_Assign(self, node: ast.Assign) -> ast.AST:
        node.value = _make_helper_call("assigned", self.visit(node.value))
        return node

    def visit_BoolOp(self, node: ast.BoolOp) -> ast.AST:
        lazy_operands = [_make_lambda([], self.visit(operand)) for operand in node.values]
        return _make_helper_call("logical", ast.Constant(isinstance(node.op, ast.Or)), *lazy_operands)

    def visit_Compare(self, node: ast.Compare) -> ast.AST:
        """Turn `a < b < c` into `(lambda x, y, z: x < y and y < z)(a, b, c)`, which evaluates `b` only once."""
        if len(node.ops) == 1:
            return self.generic_visit(node)
        operands = [self.visit(operand) for operand in (node.left, *node.comparators)]
        names = [f"operand_{index}" for index in range(len(operands))]
        comparisons: list[ast.expr] = []
        for operator, (left, right) in zip(node.ops, pairwise(names), strict=True):
            comparisons.append(ast.Compare(ast.Name(left, ast.Load()), [operator], [ast.Name(right, ast.Load())]))
        conjunction = self.visit(ast.BoolOp(ast.And(), comparisons))
        return ast.Call(_make_lambda(names, conjunction), operands, [])

    def visit_UnaryOp(self, node: ast.UnaryOp) -> ast.AST:
        if isinstance(node.op, ast.Not):
            return _make_helper_call("not", self.visit(node.operand))
        return self.generic_visit(node)

    def visit_For(self, node: ast.For) -> ast.AST:
        if isinstance(node.iter, ast.Call) and ast.unparse(node.iter.func).rpartition(".")[2] == "range":
            node.iter.func = ast.Name("_twinclock_range", ast.Load())  # replaces both `range` and `tl.range`
        return self.generic_visit(node)


def _apply_logical(is_or: bool, *operands: Callable[[], Any]) -> Any:
    """Return `and` or `or` of operands that are passed as lambdas. Only a constant short-circuits, never a tensor."""
    tensors = []
    for operand in operands:
        if isinstance(value := operand(), tl.tensor):
            tensors.append(value)
        elif bool(value) == is_or:  # a true constant decides an `or`, and a false one decides an `and`
            return value
    combine = semantic.logical_or if is_or else semantic.logical_and
    return reduce(combine, tensors) if tensors else value


def _make_range(arg1: Any, arg2: Any = None, step: Any = None, *hints: Any, **named_hints: Any) -> Iterator[Any]:
    """Replace `range` and `tl.range`, whose parameters these are: yield each index as a scalar tensor."""
    start, stop = (0, arg1) if arg2 is None else (arg1, arg2)
    bounds = start, stop, 1 if step is None else step
    dtype = reduce(semantic.integer_promote_impl, (semantic.to_tensor(bound).dtype for bound in bounds))
    return (semantic.scalar_constant(index, dtype) for index in range(*bounds))


def _find_extreme(builtin: Callable, tl_name: str, *operands: Any) -> Any:
    has_tensors = any(isinstance(operand, tl.tensor) for operand in operands)
    return reduce(getattr(tl, tl_name), operands) if has_tensors else builtin(*operands)


_BUILTINS: dict[str, Any] = {  # the extra globals of a rewritten kernel
    "_twinclock_assigned": lambda value: semantic.to_tensor(value, False),  # False: other types pass unchanged
    "_twinclock_logical": _apply_logical,
    "_twinclock_not": lambda value: value == 0 if isinstance(value, tl.tensor) else not value,
    "_twinclock_range": _make_range,
    "min": partial(_find_extreme, min, "minimum"),
    "max": partial(_find_extreme, max, "maximum"),
}
