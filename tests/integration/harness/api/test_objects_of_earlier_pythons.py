"""The bytecode of an earlier Python is never run, and a run goes on once its objects are saved again."""

import zipfile

import cloudpickle
import pytest
import torch
from torch import nn
from torch.utils.data import TensorDataset

import twinclock
from harness.api import forking
from harness.api.objects import loaded, write_object
from harness.errors import UserError

SMALL = ("algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2", "baseline=none", "tracking=files")
BEGINNINGS = {"3.11": "97 00 64 01", "3.14": "80 00 5e 00"}  # the first two instructions of `lambda: 0`


def make_earlier(path, version):
    """Give all code in a file the beginning that another Python writes. torch's pickles hold bytes as Latin-1 text."""
    now = (lambda: 0).__code__.co_code[:4].decode("latin-1").encode()
    earlier = bytes.fromhex(BEGINNINGS[version]).decode("latin-1").encode()
    with zipfile.ZipFile(path) as archive:
        pickle = archive.read("archive/data.pkl")
    path.write_bytes(path.read_bytes().replace(pickle, pickle.replace(now, earlier)))


@pytest.mark.parametrize("version", BEGINNINGS)
@pytest.mark.parametrize(("name", "fix"), [("loss", "torch.save"), ("algorithm", "pass algorithm= again")])
def test_bytecode_of_an_earlier_python_is_refused(tmp_path, version, name, fix):
    path = write_object(name, lambda: 7, tmp_path)
    assert loaded(str(path))() == 7
    make_earlier(path, version)
    with pytest.raises(UserError, match=f"bytecode of an earlier Python.*{fix}"):
        loaded(str(path))


@pytest.mark.slow
def test_a_run_resumes_once_its_object_is_saved_again(tmp_path, request):
    request.addfinalizer(forking.stop)

    def loss(outputs, targets):
        return nn.functional.cross_entropy(outputs, targets)

    objects = {"model": nn.Linear(3, 2), "dataset": TensorDataset(torch.randn(128, 3), torch.arange(128) % 2)}
    rate = "algorithm.learning_rate=0.1"  # a search might choose another rate for each budget
    settings = *SMALL, rate, "checkpoint.every_epochs=1", "checkpoint.keep=1", f"runs_dir={tmp_path}"
    whole = twinclock.run(*settings, "budget.epochs=3", **objects, loss=loss).model
    folder = twinclock.run(*settings, "budget.epochs=2", **objects, loss=loss).folder
    (path,) = tmp_path.glob("objects/loss-*.pt")
    make_earlier(path, "3.11")
    with pytest.raises(UserError, match="bytecode of an earlier Python"):
        twinclock.run(f"resume={folder}", "budget.epochs=3")
    torch.save(loss, path, pickle_module=cloudpickle)
    resumed = twinclock.run(f"resume={folder}", "budget.epochs=3").model
    torch.testing.assert_close(resumed.state_dict(), whole.state_dict(), rtol=0, atol=0)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    ("name", "shift", "keeps_speedup"), [("model", 0, True), ("dataset", 0, True), ("dataset", 1, False)]
)
def test_a_run_keeps_its_speedup_if_an_object_is_saved_again_with_the_same_samples(
    tmp_path, request, name, shift, keeps_speedup
):
    request.addfinalizer(forking.stop)
    values = torch.randn(64, 3, generator=torch.Generator().manual_seed(0))
    labels = (values[:, 0] > 0).long()
    settings = *SMALL[:3], "tracking=files", "checkpoint.every_epochs=1", "checkpoint.keep=1", f"runs_dir={tmp_path}"
    objects = {"model": nn.Linear(3, 2), "dataset": TensorDataset(values, labels)}
    folder = twinclock.run(*settings, "budget.epochs=2", "problem.minibatch_size=4", **objects).folder
    (path,) = tmp_path.glob(f"objects/{name}-*.pt")
    again = {"model": nn.Linear(3, 2), "dataset": TensorDataset(values + shift, labels)}
    torch.save(again[name], path, pickle_module=cloudpickle)
    summary = twinclock.run(f"resume={folder}", "budget.epochs=3").summary
    assert ("speedup/throughput" in summary) == keeps_speedup
