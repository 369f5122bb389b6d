"""The commands of docs/guides/compare.md are executed."""

import re
import shlex
import shutil
from pathlib import Path

import pytest
from commands import command
from run_folders import write_run
from trained_runs import curve

from hardware import timeline
from hardware.timeline import WorkerTimeline
from harness.commands.compare import compare, parser
from harness.records.record import Record

GUIDE = (Path(__file__).parents[4] / "docs/guides/compare.md").read_text()
SWEEP = re.findall(r"^twinclock run ([^\n]+)", GUIDE.replace("\\\n", ""), re.M)
COMPARISONS = re.findall(r"^twinclock compare ([^#\n]+)", GUIDE, re.M)


def test_comparisons_run_in_the_order_in_which_they_stand(tmp_path, monkeypatch, capsys):
    for place, algorithm in enumerate(("local_sgd", "gossip", "all_reduce")):
        for kind in ("real", "simulated"):
            found = {"target__value": 0.6, "target__reached": True, "target__time_s": 1.0, "eval__accuracy": 0.9}
            folder = tmp_path / f"runs/sweeps/one/{place}-{algorithm}-{kind}-s{place}"
            write_run(folder, kind, algorithm=algorithm, **found)
            Record(folder).rewrite(curve(needs=1))
            timeline.write(folder / timeline.FILE, "wall", {0: WorkerTimeline("worker 0", [0.0, 1.0], [], [], [], 2.0)})
    for name in ("before", "after"):
        shutil.copytree(tmp_path / "runs/sweeps/one", tmp_path / name)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("harness.compare.reports.export.save", lambda figures: None)  # that starts a browser
    for line in COMPARISONS:
        assert compare(parser().parse_args(shlex.split(line))) == 0, line
    assert len(COMPARISONS) >= 5


def test_a_figure_of_ones_own_is_drawn(monkeypatch):
    (code,) = re.findall(r"```python\n(.*?)```", GUIDE, re.S)
    drawn = []
    monkeypatch.setattr("plotly.graph_objects.Figure.show", lambda figure: drawn.append(figure))
    exec(code, {})
    assert [trace.name for trace in drawn[0].data] == ["mine"]


@pytest.mark.slow
@pytest.mark.parametrize("line", SWEEP)
def test_the_sweep_of_the_comparison_guide_runs(tmp_path, line):
    small = ["problem.samples=1000", "budget.epochs=0.5", "budget.observations=2", "tracking=files"]
    outcome = command(*shlex.split(line), *small, "baseline=none", runs_dir=tmp_path)
    assert outcome.returncode == 0 and len([*tmp_path.rglob("summary.json")]) == 16, outcome.stderr
