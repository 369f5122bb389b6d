"""A script's objects are pickled whatever their annotations name, since Python evaluates those lazily."""

from annotationlib import Format, ForwardRef, get_annotations

import pytest

from harness.api.objects import loaded, write_object

SCRIPTS = {
    "undefined name": "def double(x: Tensor) -> Tensor: return 2 * x",
    "type alias": "type Pair[T] = tuple[T, T]\ndef double(x: Pair[int]): return 2 * x",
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
