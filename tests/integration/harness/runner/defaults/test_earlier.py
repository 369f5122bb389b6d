"""Sweeps that began with other values in conf/."""

import json

import pytest
from commands import command

from harness.commands.sweeps.resume import begin
from harness.records.record import Record
from harness.settings.defaults import SWEEP_FILE, SWEEP_MARKS

RUN = ["problem=table", "problem.path=trees.csv", "problem.label=kind", "algorithm=all_reduce", "hardware=sim_netns4"]
RUN += ["hardware/compute=fixed", "hardware.num_workers=2", "budget.steps=1", "baseline=none", "tracking=files"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = "".join(f"{row},{row % 7}.5,{'ab'[row // 20]}\n" for row in range(40))
    (tmp_path / "trees.csv").write_text(f"Id,height,kind\n{rows}")


@pytest.mark.parametrize(
    ("num_marks", "typed", "num_features", "envelope_bytes"),
    [
        pytest.param(2, [], 2, 0, id="0.14"),
        pytest.param(0, [], 2, 0, id="before all marks"),
        pytest.param(2, ["hardware.protocol.envelope_bytes=7"], 2, 7, id="typed"),
        pytest.param(len(SWEEP_MARKS), [], 1, 400, id="today"),
    ],
)
def test_an_added_seed_has_the_values_that_its_sweep_began_with(
    num_marks, typed, num_features, envelope_bytes, tmp_path
):
    arguments = ["-m", *RUN, *typed, "hydra.sweeper.n_jobs=1"]
    begin(tmp_path / "old", [*arguments, "seed=0"], continues=False)
    saved = json.loads((tmp_path / "old" / SWEEP_FILE).read_text())
    for mark in SWEEP_MARKS[num_marks:]:
        del saved[mark]
    (tmp_path / "old" / SWEEP_FILE).write_text(json.dumps(saved))
    done = command(*arguments, "seed=0,1", "resume=old", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert f"from {num_features} numeric" in " ".join(done.stdout.split())
    (job,) = tmp_path.glob("old/1-*")
    assert Record(job).manifest()["config"]["hardware"]["protocol"]["envelope_bytes"] == envelope_bytes


def test_weights_that_were_trained_on_row_numbers_are_refused_with_the_setting_that_loads_them(tmp_path):
    assert command(*RUN, "~problem.keep_row_numbers", "hydra.run.dir=old", cwd=tmp_path).returncode == 0
    refused = command(*RUN, "weights.load=old", cwd=tmp_path)
    assert refused.returncode == 1 and "problem.keep_row_numbers=true" in refused.stderr
    assert command(*RUN, "weights.load=old", "problem.keep_row_numbers=true", cwd=tmp_path).returncode == 0
