"""Records which blocks of the project's code run, in this process and in those that the tests' fork servers start.

Each block begins with an added statement that sets its byte in a memory-mapped file. This costs almost no time, and
works in processes that are forked or killed, which coverage.py would miss. Code that numba or Triton compiles is left
as it is.
"""

import ast
import builtins
import mmap
import os
import re
import zlib
from importlib import _bootstrap_external
from importlib.machinery import SourceFileLoader
from pathlib import Path

VARIABLE = "TESTED_BLOCKS"  # names the file
SIZE = 2**22  # a block's number is a hash, which fewer than 1% of the blocks share with another
ROOT = Path(__file__).parents[2]
MEASURED = re.compile(r"(algorithms|experiments|hardware|harness)/")
COMPILED = re.compile(r"harness/kernels/|triton|/(cache_lines|core_cache|memory_(ledger|locks|loop)|arrays|solver)\.py")


def record_blocks() -> mmap.mmap:
    """Make the modules that are imported from now on record their blocks, and return the bytes that they set."""
    with open(os.environ[VARIABLE], "a+b") as file:
        file.truncate(SIZE)
        builtins._tested_blocks = mmap.mmap(file.fileno(), SIZE)
    compile_source = SourceFileLoader.source_to_code
    find_cache = _bootstrap_external.cache_from_source

    def compile_recording(loader, source, path, **options):
        if (name := _name_if_measured(path)) and not re.search(rb"^(from|import) numba", source, re.M):
            source = ast.parse(source, path)
            _add_records(source, name, is_in_function=False)
        return compile_source(loader, source, path, **options)

    def find_own_cache(path, *arguments, **options):
        if _name_if_measured(path):
            return find_cache(path, optimization="blocks")
        return find_cache(path, *arguments, **options)

    SourceFileLoader.source_to_code = compile_recording
    _bootstrap_external.cache_from_source = find_own_cache
    return builtins._tested_blocks


def number_block(file: str, line: int) -> int:
    """Return the number of the block that begins in this line."""
    return zlib.crc32(f"{file}:{line}".encode()) % SIZE


def _name_if_measured(path) -> str | None:
    name = str(path).removeprefix(f"{ROOT}/")
    return name if MEASURED.match(name) and not COMPILED.search(name) else None


def _add_records(node: ast.AST, file: str, is_in_function: bool) -> None:
    """Add a record where each body in a function begins, and after each statement that has a body."""
    if isinstance(node, ast.FunctionDef | ast.ClassDef):
        is_in_function = isinstance(node, ast.FunctionDef)
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            _add_records(child, file, is_in_function)
    for field in ("body", "orelse", "finalbody") if is_in_function else ():
        body = getattr(node, field, [])
        first = int(isinstance(node, ast.FunctionDef) and ast.get_docstring(node) is not None)
        for index in reversed(range(first, len(body))):
            if index == first or hasattr(body[index - 1], "body"):
                body.insert(index, _make_record(file, body[index]))


def _make_record(file: str, statement: ast.stmt) -> ast.stmt:
    (record,) = ast.parse(f"_tested_blocks[{number_block(file, statement.lineno)}] = 1").body
    for part in ast.walk(record):
        ast.copy_location(part, statement)
    return record
