"""Every kind of caveat reaches every output, and a run with an invalid time wins nothing."""

import json
import re
from html import unescape

import pytest
from planted_sweeps import Study
from trained_runs import curve, write_baseline, write_trained
from wandb_files import read_offline

from harness.commands.compare import compare, parser
from harness.commands.sweeps.ending import conclude
from harness.records.record import Record
from harness.records.tracker import report_record
from harness.records.tracking import WandB
from harness.records.tracking.wandb_revisions import Revision
from harness.terminal.caveats import (
    AUTOGRAD,
    KINDS,
    MACHINES,
    SPEED_CHANGE,
    WARNING_KINDS,
    Caveat,
    list_caveats,
    store_caveats_,
)
from harness.terminal.console import Terminal
from harness.terminal.summary import show

MISCOUNTED = "`train` observed 10 of 40 samples, so that times are wrong: call worker.observe after each update"


def write_run_with_all_caveats(folder, extent):
    disturbed = {"kind": "real", "perf__disturbed_frac": 0.5}
    baseline = write_baseline(folder, "sgd", curve(2, rows=10), **disturbed)
    record = Record(write_trained(folder / "sweep/0", "ddp", curve(2, epoch_s=0.1, rows=10), baseline, **disturbed))
    summary = record.summary() | {"speedup/baseline_limit": "the baseline was cut", "data/advice": "workers waited"}
    summary |= {"speedup/baseline_extent": extent, "target/noise_frac": 0.9}
    summary |= {"measured/warning": "the step was not timed", "sim/unpriced_operators": {"unique": 1}}
    summary |= {"speedup/baseline_age_s": 9000, SPEED_CHANGE: "the speed changed", MACHINES: "there are two machines"}
    summary |= {AUTOGRAD: "the gradients go through autograd"}
    store_caveats_(summary, [Caveat(kind, f"a case of {kind.replace('_', ' ')}", "mend it") for kind in WARNING_KINDS])
    record.finish(summary, "finished")
    return record


@pytest.mark.parametrize(("extent", "other_kind"), [("partial", "no_baseline"), ("none", "short_baseline")])
def test_every_kind_reaches_every_output(extent, other_kind, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    record = write_run_with_all_caveats(tmp_path, extent)
    caveats = list_caveats(record.summary())
    assert {caveat.kind for caveat in caveats} == set(KINDS) - {other_kind}

    outputs = {}
    show(Terminal(), "run", record.summary(), "", "")
    outputs["summary"] = capsys.readouterr().out
    conclude(tmp_path / "sweep")
    assert f"details     {len(caveats) - 1} more doubts: " in capsys.readouterr().out  # the ending prints the first
    compare(parser().parse_args(["sweep", "--tables", "paper", "--csv", "table.csv"]))
    outputs["compare"] = capsys.readouterr().out
    outputs["HTML"] = unescape((tmp_path / "sweep/report.html").read_text())
    tracking = {"project": "project", "entity": None, "mode": "offline", "directory": str(tmp_path)}
    revision = Revision.from_record(WandB.read_recorded({"tracking": tracking}), record)
    with revision.settings.open(revision.info) as tracker:
        report_record(tracker, record)
    on_wandb = read_offline(tmp_path).summary["run/caveats"]

    for caveat in caveats:
        for name, text in outputs.items():
            assert text.count(caveat.text) == 1, (name, caveat)
        assert caveat.sentence in (tmp_path / "table.csv").read_text()
        assert (caveat.traits.footnote or caveat.sentence) in (tmp_path / "paper/table.tex").read_text()
        assert caveat._asdict() | {"affects": list(caveat.traits.affects)} in on_wandb


@pytest.mark.parametrize("workers", [1, 4])
def test_a_miscounted_run_of_an_earlier_release_wins_nothing_and_is_no_baseline(tmp_path, workers):
    study = Study(tmp_path)
    file = study.add("mine", 0.1, workers=workers) / "summary.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"run/warning": MISCOUNTED}))
    server = {"comm__bytes_total": 1}  # so that this run is not sequential either
    study.add("ddp", 0.5, workers=workers, **server)
    comparison = study.compare()
    assert comparison.to_dataframe()["algorithm"].tolist() == ["ddp", "mine"]
    assert comparison.winners["won_by"].tolist() == ["ddp"]
    assert "times are wrong" in comparison.to_latex() and r"\textbf{mine}" not in comparison.to_latex()
    assert re.search("use ddp on . workers?: it is 2.00x as fast as one worker", study.conclude())
