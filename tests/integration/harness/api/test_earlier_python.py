"""Objects that an earlier Python has pickled: their bytecode is never run, and a resume takes new ones."""

import pytest
import torch
from torch import nn
from torch.utils.data import TensorDataset

import twinclock
from harness.api import forking
from harness.api.objects import loaded, write_object
from harness.errors import UserError
from harness.records.record import Record

SMALL = ("algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2", "baseline=none", "tracking=files")


# The first two instructions of `lambda: 0` in Python 3.11 and in 3.14.
@pytest.mark.parametrize("beginning", ["97 00 64 01", "80 00 5e 00"])
def test_bytecode_of_an_earlier_python_is_refused(tmp_path, beginning):
    def get_seven():
        return 7

    path = write_object("loss", get_seven, tmp_path)
    assert loaded(str(path))() == 7
    bytecode = get_seven.__code__.co_code
    path.write_bytes(path.read_bytes().replace(bytecode, bytes.fromhex(beginning) + bytecode[4:]))
    with pytest.raises(UserError, match="pickled by an earlier Python"):
        loaded(str(path))


@pytest.mark.slow
def test_only_the_run_of_another_python_resumes_with_new_pickles(tmp_path, request):
    request.addfinalizer(forking.stop)

    def train(*settings):
        class Net(nn.Linear):  # each definition has another pickle
            def forward(self, inputs):
                return super().forward(inputs).tanh()

        torch.manual_seed(0)
        dataset = TensorDataset(torch.randn(128, 3), torch.arange(128) % 2)
        saving = "checkpoint.every_epochs=1", "checkpoint.keep=1", f"runs_dir={tmp_path}"
        return twinclock.run(*SMALL, *saving, *settings, model=Net(3, 2), dataset=dataset, quiet=True)

    folder = train("budget.epochs=2").folder
    with pytest.raises(UserError, match=r"cannot change how the run trains \(problem.model.path"):
        train(f"resume={folder}", "budget.epochs=3")
    Record(folder).amend({"versions": Record(folder).manifest()["versions"] | {"python": "3.11.7"}})
    resumed = train(f"resume={folder}", "budget.epochs=3")
    torch.testing.assert_close(resumed.model.state_dict(), train("budget.epochs=3").model.state_dict(), rtol=0, atol=0)
