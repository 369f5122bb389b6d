"""Each utility exists once, in harness/environment. These tests search the source for the usual second ways."""

import functools
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("algorithms", "hardware", "harness")
SECOND_WAYS = {  # the module to use -> patterns of code that does its job
    "process_pool": [r"ProcessPoolExecutor", r"\.Pool\(", r"multiprocessing\S* import .*\bPool\b"],
    "json_lines": [r'\.open\("a\+b"', r'\.write\(.*(json\.dumps|to_json)\(.*"\\n"', r"\.write\(.*\bline\b.*\.encode\("],
    "parent": [r"prctl\(\w*PDEATHSIG", r"fcntl\.FASYNC", r"while os\.getppid\(", r"parent\.(join|sentinel)\b"],
    "dispatch_mode": [r"def _should_skip_dynamo", r"class \w+\(.*TorchDispatchMode"],
    "patching": [r"patch\.object\("],
}
# These are made to be set. "sys" alone is the owner in `setattr(sys, stream, ...)`.
SETTINGS = ("sys", "sys.argv", "sys.path", "sys.stdout", "sys.stderr", "sys.excepthook", "numba.config.CACHE_DIR")
SETTINGS += ("dist.group.WORLD",)  # a property with a setter, which `patch` could not restore
IMPORT = re.compile(r"\n *(?:from ([\w.]+) )?import (\([^)]*\)|[^#\n]*)")
ASSIGNMENT = re.compile(r"\n *(?:(?!self\.)(\w+\.[\w.]+)(?:, [\w.]+)* = |setattr\(([\w.]+),|vars\(([\w.]+)\)\.update)")


@functools.cache
def read_sources():
    """Return the code by its path."""
    paths = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    return {path.relative_to(ROOT).as_posix(): path.read_text() for path in paths}


def find_assignments_to_libraries(source):
    """Return the targets of assignments that begin with a name that was imported from a library."""
    source = "".join(source.split('"""')[::2])  # long strings hold code for browsers, or for processes without us
    imported = set()
    for module, names in IMPORT.findall(source):
        if module.partition(".")[0] not in PACKAGES or module.endswith("torch_private"):
            imported.update(re.findall(r"(?<![\w.])\w+", names))
    targets = ["".join(groups) for groups in ASSIGNMENT.findall(source)]
    return [each for each in targets if each.partition(".")[0] in imported and each not in SETTINGS]


@pytest.mark.parametrize("module", SECOND_WAYS)
def test_no_other_module_does_the_job_of_a_utility(module):
    own = f"harness/environment/{module}.py"
    for pattern in map(re.compile, SECOND_WAYS[module]):
        others = [path for path, source in read_sources().items() if path != own and pattern.search(source)]
        assert not others, f"use {own}"


def test_no_module_assigns_to_a_library():
    example = "\nimport torch.distributed as dist\ndist.Work.wait = f\nsetattr(dist, name, f)\nown.wait = f"
    assert find_assignments_to_libraries(example) == ["dist.Work.wait", "dist"]
    found = [(path, each) for path, source in read_sources().items() for each in find_assignments_to_libraries(source)]
    assert not found, "use `patch` of harness/environment/patching.py"
