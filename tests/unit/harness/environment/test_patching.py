"""A patch needs its target, is listed while it lasts, and leaves no trace."""

from types import ModuleType

import pytest
import torch

from hardware.simulated.torch_backend import torch_world
from harness.environment.patching import list_patches, patch
from harness.errors import UserError


def test_a_missing_target_is_refused_unless_the_patch_expects_that():
    library = ModuleType("library.part")
    with pytest.raises(UserError, match=r"library\.part\.gone.*version of library"):
        patch(library, "gone", 1)
    with patch(library, "gone", 1, may_be_missing=True):
        assert library.gone == 1 and "library.part.gone" in list_patches()
    assert not hasattr(library, "gone") and "library.part.gone" not in list_patches()


def test_static_and_inherited_methods_are_restored_as_such():
    base = type("Base", (), {"answer": staticmethod(lambda: 1)})
    derived = type("Derived", (base,), {})
    with patch(base, "answer", None), patch(derived, "answer", lambda self: 2):
        assert derived().answer() == 2
    assert derived().answer() == 1 and "answer" not in vars(derived)


def test_a_patch_is_undone_only_once():
    owner = type("Owner", (), {"value": 0})
    with patch(owner, "value", 1) as first:
        assert not first.is_overwritten()
    with patch(owner, "value", 2):
        first.undo()
        assert owner.value == 2 and first.is_overwritten()


def test_a_simulation_undoes_its_patches():
    before = list_patches()
    methods = dict(vars(torch.Tensor))
    with torch_world.isolated(seed=0):
        assert "torch.distributed.distributed_c10d._world" in list_patches()
    assert list_patches() == before and dict(vars(torch.Tensor)) == methods
