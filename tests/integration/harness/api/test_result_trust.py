"""The model of a folder that has come from elsewhere runs its code only if the reader trusts it."""

import os
import sys

import pytest
import torch
from composed import config
from omegaconf import OmegaConf
from run_folders import write_run
from safetensors.torch import save_file
from torch import nn
from torch.utils.data import TensorDataset

import twinclock
from harness.api.objects import as_settings
from harness.problems.sample_sketch import MANIFEST_KEY
from harness.records.record import Record
from harness.settings.build import build


class Marked(TensorDataset):
    def __setstate__(self, state):
        open(state["mark"], "w").close()
        vars(self).update(state)


def receive(folder, problem, model):
    """Write a finished run with these settings of its problem, and with the weights of a model."""
    write_run(folder)
    Record(folder).amend({"config": {"problem": problem, "seed": 0}})
    save_file(model.state_dict(), folder / "model.safetensors")
    return folder


def test_pickles_need_trust_and_the_dataset_stays_unread(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    model = nn.Linear(3, 2)
    dataset = Marked(torch.ones(4, 3), torch.arange(4) % 2)
    dataset.mark = os.fspath(tmp_path / "mark")
    settings = as_settings({"model": model, "dataset": dataset}, tmp_path / "objects")
    folder = receive(tmp_path / "run", OmegaConf.to_container(config(*settings).problem), model)
    Record(folder).amend({MANIFEST_KEY: {"sums": [[0.0, 1.0]], "num_samples": 4, "hash_seed": "0"}})
    with pytest.raises(twinclock.UserError, match=r"problem._target_=.*Supervised.*trust=True"):
        _ = twinclock.load(folder).model
    for result in (twinclock.load(folder, trust=True), twinclock.load(folder, config_dir=tmp_path)):
        assert torch.equal(result.model.weight, model.weight)
    assert not (tmp_path / "mark").exists()


@pytest.mark.parametrize(
    "changes",
    [
        {"_target_": "marking.Problem"},
        {"_target_": "harness.problems.built_in.mlp.Layered"},
        {"recipe": {"_target_": "marking.Recipe"}},
        {"recipe": "${oc.create:{_target_: marking.Recipe}}"},
    ],
)
def test_a_built_in_problem_needs_no_trust_unless_a_setting_names_other_code(tmp_path, monkeypatch, changes):
    (tmp_path / "marking.py").write_text(f"open({os.fspath(tmp_path / 'mark')!r}, 'w').close()")
    monkeypatch.syspath_prepend(tmp_path)
    node = config("problem=digits_mlp").problem
    problem = OmegaConf.to_container(node, resolve=True)
    model = build(node, "problem").build_model(torch.device("cpu"), 7)
    torch.testing.assert_close(
        twinclock.load(receive(tmp_path / "a", problem, model)).model.state_dict(), model.state_dict()
    )
    with pytest.raises(twinclock.UserError, match="trust=True"):
        _ = twinclock.load(receive(tmp_path / "b", problem | changes, model)).model
    assert not (tmp_path / "mark").exists()
