"""An untried torch gets a note, and a private name that is gone disables only the feature that needs it."""

import re
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from composed import checked, execution
from simulated_ranks import results

from harness.environment import torch_private, torch_versions
from harness.errors import UserError

SMALL = ["hardware=sim_ethernet", "hardware.num_workers=2", "problem=digits_mlp", "budget.epochs=0.05"]


@pytest.fixture
def drop(monkeypatch):
    torch_private.missing.cache_clear()
    yield monkeypatch.delattr
    torch_private.missing.cache_clear()


@pytest.mark.parametrize("feature", torch_private.NEEDS)
def test_the_installed_torch_has_all_private_names(feature):
    assert torch_private.missing(feature) == []


@pytest.mark.parametrize(("version", "noted"), [("2.14.1+cu130", False), ("2.130.0", True), ("3.0.0a0+git1", True)])
def test_an_untried_version_gets_a_note(monkeypatch, version, noted):
    monkeypatch.setattr(torch_versions, "version", lambda package: version)
    assert any(f"torch {version} was not tried" in note for note in checked("algorithm=ddp", *SMALL)[1]) == noted


def test_if_torch_lacks_a_private_name_that_ddp_needs_other_algorithms_still_run(drop):
    drop(dist, "_register_builtin_comm_hook")
    assert execution("algorithm=all_reduce", *SMALL).failure is None
    assert "needs torch.distributed._register_builtin_comm_hook" in str(execution("algorithm=ddp", *SMALL).failure)


def test_a_missing_class_can_be_imported_and_fails_when_it_is_used(drop):
    drop(torch._subclasses.fake_tensor, "FakeTensorMode")
    from harness.environment.torch_private import FakeTensorMode

    with pytest.raises(UserError, match=r"fake tensors needs torch\S+FakeTensorMode, .* `pip install"):
        type("Derived", (FakeTensorMode,), {})()


def test_private_torch_modules_are_imported_only_through_the_list_of_private_names():
    root, private = Path(__file__).parents[2], re.compile(r"^(from|import) torch\S*(\._| import _)", re.M)
    sources = [path for folder in ("algorithms", "hardware", "harness") for path in (root / folder).rglob("*.py")]
    assert [path for path in sources if private.search(path.read_text())] == [], "use harness.environment.torch_private"


@pytest.mark.skipif(not hasattr(dist, "gather_single"), reason="needs torch 2.14")
def test_gather_single_is_simulated():
    def body(worker):
        gathered = torch.zeros(4)
        dist.gather_single(torch.full((2,), worker.rank + 1.0), gathered if worker.rank else None, dst=1)
        return gathered.tolist()

    assert results(body, 2) == [[0, 0, 0, 0], [1, 1, 2, 2]]


def test_the_tests_that_are_listed_for_other_versions_exist():
    listed = Path(__file__).with_name("torch_private.txt")
    for file, name in re.findall(r"^(tests/[\w/.]+)(?:::(\w+))?", listed.read_text(), re.M):
        assert f"def {name}" in (listed.parents[2] / file).read_text(), f"{listed.name} names {name}"
