"""A script's objects are pickled whatever their annotations name, and however lazily they import."""

import sys
from annotationlib import Format, ForwardRef, get_annotations

import pytest

from harness.api.objects import loaded, write_object
from harness.state.fingerprints import take_fingerprint

SCRIPTS = {
    "undefined name": "def double(x: Tensor) -> Tensor: return 2 * x",
    "type alias": "type Pair[T] = tuple[T, T]\ndef double(x: Pair[int]): return 2 * x",
    "type alias of an undefined name": "type Pair = tuple[Tensor, int]\ndef double(x: Pair): return 2 * x",
    "recursive type alias": "type Tree = list[Tree] | int\ndef double(x: Tree): return 2 * x",
    "undefined bound": "def double[T: Tensor](x: T) -> T: return 2 * x",
    "undefined attribute": "import math\ndef double(x: math.Tensor): return 2 * x",
    "undefined name in quotes": "def double(x: 'Tensor' | None): return 2 * x",
    "lazy module": "lazy import operator as op\ndef double(x): return op.mul(2, x)",
    "lazy in an inner function": "lazy from operator import mul\ndef double(x): return sum(mul(2, x) for _ in [0])",
    "lazy annotation": "lazy from not_installed import Array\ndef double(x: Array): return 2 * x",
    "lazy import that fails": """
lazy import not_installed.kernels as kernels
def double(x):
    try:
        return kernels.double(x)
    except ModuleNotFoundError:
        return 2 * x
""",
    "class that names itself": """
from dataclasses import dataclass
@dataclass
class Factor:
    value: int = 2
    parent: Factor | None = None
    def times(self, x: Tensor): return self.value * x
double = Factor().times
""",
    "class with an undefined name": """
class Double:
    last: Tensor
    def __call__(self, x): return 2 * x
double = Double()
""",
}


def run_script(name):
    script = {"__name__": "__main__"}
    exec(SCRIPTS[name], script)
    return script["double"]


@pytest.mark.parametrize("name", SCRIPTS)
def test_an_annotated_object_of_a_script_works_after_loading(tmp_path, name):
    path = write_object("loss", run_script(name), tmp_path)
    assert loaded(str(path))(3) == 6


def test_the_callers_function_keeps_its_lazy_annotations(tmp_path):
    double = run_script("undefined name")
    write_object("loss", double, tmp_path)
    assert isinstance(get_annotations(double, format=Format.FORWARDREF)["x"], ForwardRef)


@pytest.mark.parametrize("name", [name for name in SCRIPTS if "lazy" in name or "undefined" in name])
def test_the_first_call_changes_neither_the_file_nor_the_fingerprint(tmp_path, name):
    double = run_script(name)
    path = write_object("loss", double, tmp_path)
    fingerprint = take_fingerprint(double)
    double(3)
    assert take_fingerprint(double) == fingerprint != id(double)
    assert write_object("loss", double, tmp_path) == path


def test_only_the_lazy_imports_that_a_function_uses_are_carried_out(tmp_path, monkeypatch):
    (tmp_path / "lazy_parts").mkdir()
    for name in ("first", "second", "unused"):
        (tmp_path / "lazy_parts" / f"{name}.py").write_text("ONE = 1")
    (tmp_path / "real.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    script = {"__name__": "__main__"}
    imports = "lazy import real, lazy_parts.first, lazy_parts.second, lazy_parts.unused"
    exec(f"{imports}\ndef double(x): return (lazy_parts.first.ONE + lazy_parts.second.ONE) * x.real", script)
    write_object("loss", script["double"], tmp_path)
    assert {"lazy_parts.first", "lazy_parts.second"} <= sys.modules.keys()  # so the pickle imports them too
    assert not {"real", "lazy_parts.unused"} & sys.modules.keys()
