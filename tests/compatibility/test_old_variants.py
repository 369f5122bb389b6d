"""Copies and subclasses of the algorithms of commit 2ac14e8b train as they did, or are refused."""

import shutil
from pathlib import Path

import pytest
from composed import unchecked
from reference_runs import compose_run, measure_run

from algorithms.fsdp import FSDP
from algorithms.hyperparameter_search import HyperparameterSearch
from algorithms.parallel_3d import Parallel3D
from harness.errors import UserError

COPIES = Path(__file__).with_name("old_versions") / "copies"
pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated, use :DeprecationWarning")


@pytest.mark.parametrize(
    ("name", "target"), [("parameter_server", "parameter_server.ParameterServer"), ("choco_sgd", "choco.ChocoSGD")]
)
def test_old_copy_runs_with_the_yaml_file_of_today(name, target, tmp_path, monkeypatch):
    module = target.partition(".")[0]
    shutil.copy(COPIES / f"{module}.txt", tmp_path / f"old_{module}.py")
    monkeypatch.syspath_prepend(tmp_path)
    copy = f"algorithm._target_=old_{target}"
    expected = measure_run(compose_run(name))["weights"]
    assert measure_run(compose_run(name, copy))["weights"] == pytest.approx(expected, abs=1e-12)
    if name == "choco_sgd":
        with pytest.raises(UserError, match=r"algorithm\.inner is not a setting"):
            compose_run(name, copy, "algorithm/inner=fsdp")


def test_override_of_shards_still_decides_the_mesh():
    class Halves(FSDP):
        def shards(self, num_workers):
            return super().shards(num_workers) // 2

    algorithm = Halves(**vars(unchecked("algorithm=fsdp").algorithm))
    assert [axis.size for axis in algorithm.describe_split(6).axes] == [2, 3]


def test_override_that_would_be_ignored_is_refused_with_its_successor():
    class Finer(Parallel3D):
        def pieces(self, shape):
            return 8

    setup = unchecked("algorithm=parallel_3d")
    with pytest.raises(UserError, match=r"Finer\.pieces .* `describe_split`"):
        Finer(**vars(setup.algorithm)).preflight(setup.problem, 2, 1.0)


def test_method_that_happens_to_have_an_old_name_replaces_nothing():
    class Described(HyperparameterSearch):
        def plan(self):
            return "a text"

    assert Described.jobs is HyperparameterSearch.jobs
