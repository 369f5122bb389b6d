"""What the console says of a run."""

import pytest
from pages import page
from rich.console import Console

from harness.runner.evaluation.warnings import _describe_rise
from harness.terminal.doubts import explain_doubt
from harness.terminal.predicted import predicted
from harness.terminal.summary import _list_details, _list_results, show

TIMED = {"run/id": "1", "speedup/baseline_id": "0", "run/num_workers": 2, "time/clock": "wall"}


@pytest.mark.parametrize(
    ("found", "doubted"),
    [
        ({"speedup/throughput": 1.5, "speedup/baseline_s": 0.06}, False),
        ({"speedup/throughput": 2.5, "speedup/baseline_s": 0.06}, True),
        ({"speedup/throughput": 1.5, "speedup/baseline_s": 0.04}, True),
        ({"speedup/throughput": 2.5, "speedup/baseline_s": 0.04, "time/clock": "virtual"}, False),
        ({"speedup/throughput": 1.0, "speedup/baseline_s": 0.04, "speedup/baseline_id": "1"}, False),
        ({"speedup/throughput": 2.2, "speedup/timing_margin_frac": 0.15}, False),
        ({"speedup/throughput": 2.4, "speedup/timing_margin_frac": 0.15}, True),
        ({}, False),
    ],
)
def test_noisy_ratios_of_wall_times_are_marked_as_doubtful(found, doubted):
    assert bool(explain_doubt(TIMED | found)[0]) == doubted


KNOWN = {"async/staleness_mean": 1.5, "async/conflict_frac": 0.25, "async/lost_frac": 0.031}
LOCKED = {"async/staleness_mean": 0.0, "async/conflict_frac": 0.0, "async/lost_frac": 0.0}
MET = "wrote coordinates that had changed since they were read"


@pytest.mark.parametrize(
    ("found", "line"),
    [
        (KNOWN, f"staleness 1.5 updates (mean); 25% of updates {MET}; 3.1% of additions lost"),
        (LOCKED, f"staleness 0 updates (mean); no update {MET}; no addition lost"),
        ({"async/lost_frac": 0.0}, "no addition lost"),
        ({}, None),
        ({**LOCKED, "run/num_workers": 1}, None),
    ],
    ids=["simulated", "simulated locks", "real locks", "unknown", "one worker"],
)
def test_conflicts_are_printed_when_known_even_if_zero(capsys, found, line):
    show(Console(width=200), "sim-hogwild-cpu-w2-s0", {"run/num_workers": 2, **found}, "", "")
    said = [text.split(maxsplit=1) for text in capsys.readouterr().out.splitlines()]
    assert [words[1] for words in said if words[:1] == ["conflicts"]] == ([] if line is None else [line])


@pytest.mark.parametrize(
    ("losses", "said"),
    [([0.7, 2.0, 0.6], ""), ([0.7, 2.648], "train/loss rose from 0.7 to 2.648"), ([0.7, 0.7], ""), ([None, None], "")],
)
def test_a_rising_loss_is_reported(losses, said):
    assert _describe_rise([{} if loss is None else {"train/loss": loss} for loss in losses]) == said


@pytest.mark.parametrize(("mfu", "said"), [(1.06, "MFU 106% (above 100%: what causal"), (0.4, "MFU 40%, bubble 20%")])
def test_the_summary_explains_an_mfu_above_one_and_shows_measured_and_closed_form_bubbles(capsys, mfu, said):
    found = {"predicted/step_s": 2e3, "predicted/tokens_per_s_per_device": 11008.6, "predicted/mfu": mfu}
    found |= {"predicted/bubble_frac": 0.2, "predicted/peak_memory_bytes_max": 2**34, "pipeline/bubble_frac": 0.111}
    show(Console(width=300), "sim-pipeline-dgx-w4-s0", {**TIMED, "time/clock": "virtual", **found}, "", "")
    text = capsys.readouterr().out
    assert "2,000 virtual s a step, 11,010 tokens/s a device" in text and said in text
    assert "bubble 20% (11.1% by the closed form of equal stages)" in text


def test_the_manual_explains_every_line():
    text = page("docs/reference/summary.md")
    labels = [label for label, _ in _list_results({}) + _list_details({})]
    assert [label for label in labels if f"`{label}`" not in text] == []


def test_an_mfu_above_the_peak_of_float32_is_not_blamed_on_attention():
    summary = {"predicted/step_s": 0.03, "predicted/mfu": 1.37, "predicted/compute_dtype": "float32"}
    summary["predicted/peak_memory_bytes_max"] = 2**32
    assert "MFU 137% of the float32 peak, which TF32 exceeds" in predicted(summary)
