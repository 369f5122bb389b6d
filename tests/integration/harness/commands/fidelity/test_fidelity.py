"""`twinclock fidelity` runs twins, and says how far off the simulator is."""

import os
import shutil
from dataclasses import replace
from types import SimpleNamespace

import composed
import pytest
from omegaconf import OmegaConf

from harness.calibration import everything
from harness.commands.fidelity import errors as fidelity
from harness.commands.fidelity.__main__ import main
from harness.commands.fidelity.errors import EPOCH, CaseRuns
from harness.commands.fidelity.suites import SUITES, SuiteCase
from harness.compare.reading.runs import read_runs
from harness.errors import UserError
from harness.records import accuracy, stored_calibration


def result(algorithm, real_s, stored):
    """Five real runs, one of them disturbed; a prediction that is off by a factor, and one that is right."""
    real = [{EPOCH: factor * real_s} for factor in (0.9, 0.95, 1, 1.05, 9)]
    return CaseRuns(SuiteCase(algorithm), 2, real, {"stored": {EPOCH: stored * real_s}, "meanwhile": {EPOCH: real_s}})


RESULTS = [result("ddp", 1, 1.01), result("gossip", 2, 0.4), result("zero1", 3, 1.2), result("local_sgd", 10, 1.1)]


def test_errors_use_medians_and_calibrated_algorithms_are_listed_separately():
    spread, _, whole, left_out, calibrated, choice, _, meanwhile, *_ = fidelity.summary(RESULTS)
    assert "5 runs" in spread and spread.endswith("10%")
    assert "4 cases in all: median error 15.0%, worst -60% (gossip" in whole
    assert "3 cases left out of the calibration: median error 20.0%" in left_out
    assert "median error 1.0%" in calibrated and "median error 0.0%" in meanwhile
    assert "rank correlation 0.80" in choice and choice.endswith("regret 100.0%")  # 1 - 6 * 2 / (4 * 15)


def test_the_spread_of_real_runs_stands_beside_each_error():
    row = [*fidelity.table(RESULTS)][3]
    assert " ".join(row.replace("|", "").split()) == "gossip digits_mlp 2 2000.0 10% -60% +0% agrees within the noise"


def test_a_twin_with_one_worker_counts_in_no_error():
    alone = result("sgd", 1, 5.0)
    alone.simulated["stored"]["measured/is_whole_run"] = True
    assert [*fidelity.summary([*RESULTS, alone])] == [*fidelity.summary(RESULTS)]
    assert "a measurement" in [*fidelity.table([alone])][2]


def test_the_full_suite_has_every_algorithm_that_trains():
    assert {case.algorithm for case in SUITES["full"].cases} == set(composed.options("algorithm")) - {"primitives"}


def test_users_choose_algorithms_and_sweep_settings():
    cases = SUITES["quick"].changed(["algorithm=gossip,svrg", "budget.epochs=1,2"]).cases
    assert [(case.algorithm, case.problem, case.overrides()[-1]) for case in cases] == [
        (*each, f"budget.epochs={epochs}")
        for each in (("gossip", "digits_mlp"), ("svrg", "logistic_regression"))
        for epochs in (1, 2)
    ]


@pytest.mark.parametrize(
    ("setting", "named"),
    [("hardware=numa2", "hardware"), ("algorithm=gosip", "gossip"), ("budget.epochs=-1", "epochs")],
)
def test_a_mistake_is_refused_before_anything_runs(setting, named, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UserError, match=named):
        main([setting])
    assert not [*tmp_path.iterdir()]


def test_each_case_runs_for_real_and_with_both_calibrations(tmp_path, monkeypatch, capsys):
    stored = shutil.copy(stored_calibration.path(), tmp_path / "stored.yaml")
    slower = OmegaConf.merge(OmegaConf.load(stored), {"compute": {"batch_overhead_s": 1.0}})
    rounds = SimpleNamespace(measure=lambda: None)
    calibration = SimpleNamespace(rounds=rounds, write=lambda: OmegaConf.save(slower, stored_calibration.path()))
    monkeypatch.setattr(everything, "Calibration", lambda: calibration)
    monkeypatch.setitem(SUITES, "quick", replace(SUITES["quick"], least_runs=2, limit_s=0.0))
    monkeypatch.setenv(stored_calibration.VARIABLE, str(stored))
    monkeypatch.chdir(tmp_path)
    assert main(["algorithm=gossip", "budget.epochs=0.2", "hardware.num_workers=2"]) == 0
    real, (first,), (second,) = (read_runs([f"runs/*/*/{name}"])[0] for name in ("real", "stored", "meanwhile"))
    assert len(real) == 2 and first.summary[EPOCH] < 1 < second.summary[EPOCH]
    assert "simulated against real" in capsys.readouterr().out
    assert os.environ[stored_calibration.VARIABLE] == str(stored)
    assert "this case" in accuracy.sentence("sim_here", "gossip", "digits_mlp", 2)
