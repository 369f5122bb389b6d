"""The printed comparison."""

import csv
import io
import re

import pytest
from rich.console import Console
from run_folders import write_run

from harness.compare.reading.runs import read_runs
from harness.compare.reports.records import records, write_csv
from harness.compare.text.table import show


def printed(*paths, width=120):
    console = Console(file=io.StringIO(), width=width)
    show(*read_runs(paths), console)
    return console.file.getvalue()


def test_a_sweep_on_both_clocks_prints_names_times_and_verdicts(tmp_path):
    for seed in range(3):
        for kind, factor in (("real", 1.0), ("simulated", 1.2)):
            times = {"target__time_s": 2.0 * factor, "perf__time_per_epoch_s": factor}
            write_run(tmp_path / f"{kind}{seed}", kind, seed=seed, target__value=0.33, target__reached=True, **times)
    text = printed(tmp_path)
    assert "hogwild" in text and "2.4 virtual s" in text and "+20%" in text and "off" in text


def test_runs_that_miss_the_target_are_ranked_by_the_loss_that_is_shown(tmp_path):
    for name, loss in (("long", 0.5), ("short", 0.7)):
        missed = {"target__value": 0.33, "target__reached": False, "train__loss": loss, "eval__accuracy": 1 - loss}
        write_run(tmp_path / name, algorithm=name, time__run_s=10 * (1 - loss), **missed)
    console = Console(file=io.StringIO(), width=120)
    show(*read_runs([tmp_path]), console, metrics=["eval/accuracy"])
    assert re.findall(r"(\d) (\w+) .* > (\d) +s missed +([\d.]+) +([\d.]+)", console.file.getvalue()) == [
        ("1", "long", "5", "0.5", "0.5"),
        ("2", "short", "3", "0.7", "0.3"),
    ]


def test_a_comparison_without_runs_says_so(tmp_path):
    assert str(tmp_path) in printed(tmp_path)


@pytest.mark.parametrize("width", [100, 120])
def test_a_table_fits_the_terminal(tmp_path, width):
    shares = {f"perf__{name}_frac": 0.25 for name in ("compute", "comm", "idle", "other")}
    speedups = {"speedup__time_to_target": 1.0, "speedup__throughput": 1.0, "stat__efficiency_ratio": 1.0}
    times = {"target__value": 0.3, "target__reached": True, "target__time_s": 0.5, "perf__time_per_epoch_s": 0.1}
    for kind in ("real", "simulated"):
        for seed in (0, 1):
            name = "hogwild(locking=global_spin,layout=spread)"
            write_run(
                tmp_path / f"{kind}{seed}", kind, name, 16, seed, comm__bytes_total=7, **shares, **speedups, **times
            )
    console = Console(file=io.StringIO(), width=width, force_terminal=True, color_system=None)
    show(*read_runs([tmp_path]), console)
    tables = [line for line in console.file.getvalue().splitlines() if "   " in line]
    assert len(tables) > 6 and max(map(len, tables)) <= width
    assert "1.00 = 1.00 x 1.00" in console.file.getvalue() and "500 virtual ms" in console.file.getvalue()


def test_a_table_of_errors_that_is_too_wide_is_split_and_keeps_its_names(tmp_path):
    speedups = {"speedup__time_to_target": 1.0, "speedup__throughput": 1.0, "stat__efficiency_ratio": 1.0}
    for seed, real_s in enumerate((0.9, 1.0, 1.1)):
        write_timed(tmp_path, "real", "parameter_server", real_s, seed, **speedups)
        write_timed(tmp_path, "simulated", "parameter_server", 1.01, seed, **speedups)
    console = Console(file=io.StringIO(), width=100, force_terminal=True, color_system=None)
    show(*read_runs([tmp_path]), console)
    errors = console.file.getvalue().partition("simulated against real")[2]
    lines = re.findall(r"^parameter_server .* error .*", errors, re.M)
    assert len(lines) > 1
    assert "".join(lines).count("agrees within the noise") == 2  # of the time per epoch, and the time to the target


def write_timed(folder, kind, algorithm, time_s, seed=0, **more):
    found = {"target__value": 0.3, "target__time_s": time_s, "perf__time_per_epoch_s": time_s, "comm__bytes_total": 8}
    write_run(folder / f"{kind} {algorithm} {seed} {time_s}", kind, algorithm, seed=seed, **found, **more)


def test_the_first_lines_name_the_fastest_runs_and_ranks_ascend(tmp_path):
    for name, real_s, simulated_s in (("a", 1, 1.1), ("b", 2, 2.4), ("c", 3, 1.5)):
        write_timed(tmp_path, "real", name, real_s)
        write_timed(tmp_path, "simulated", name, simulated_s)
    text = printed(tmp_path)
    _, *conclusion, real, simulated, verdict = text.strip().splitlines()[:7]
    assert conclusion == [
        "conclusion: On numa2, use a on 2 workers: it reaches the target in 1 s.",
        "            The simulator misses that b beats c.",
        "            The simulated times are off by 20% in the median.",
    ]
    assert real.startswith("fastest real: a on numa2 with 2 workers, in 1 s: 2.0x as fast as b")
    assert "1.4x as fast as c" in simulated
    assert "median error of 20%, -50% at worst" in verdict and verdict.endswith("picks the real winner")
    assert re.findall(r"^(\d) .* \d (?:sim_)?numa2", text, re.M) == ["1", "2", "3"]


def test_the_answer_names_no_winner_if_all_miss_the_target(tmp_path):
    write_timed(tmp_path, "real", "a", None, train__loss=0.5)
    assert "fastest real: no run reached the target; a on numa2 with 2 workers came closest" in printed(tmp_path)


@pytest.mark.parametrize("real_s", [[1.0], [1.0, 1.7]])
def test_the_table_says_too_few_runs_once_and_not_for_bytes(tmp_path, real_s):
    for seed, time_s in enumerate(real_s):
        write_timed(tmp_path, "real", "a", time_s, seed)
        write_timed(tmp_path, "simulated", "a", 4.0, seed)
    text, (row,) = printed(tmp_path), records(read_runs([tmp_path])[0])
    assert text.count("too few runs") == 1 and "equal" in text
    assert ("95% interval" in text) == (len(real_s) > 1)
    assert (row["time_to_target_verdict"], row["bytes_verdict"]) == ("too few runs", "within 5%")


def test_a_disturbed_run_gives_no_error_and_a_repetition_replaces_it(tmp_path):
    write_timed(tmp_path, "simulated", "a", 1.0)
    write_timed(tmp_path, "real", "a", 2.8, perf__disturbed_frac=0.6)
    text = printed(tmp_path)
    assert "-64%" not in text and "simulator is not checked" in text and re.search(r"2.8 s +disturbed", text)
    write_timed(tmp_path, "real", "a", 1.25, perf__disturbed_frac=0.01)
    text = printed(tmp_path)
    assert "in 1.25 s" in text and "error of -20%" in text and "replaced by a repetition" in text


@pytest.mark.parametrize("name", ["=1+1", "+a", "-a", "@a"])
def test_names_stay_text_and_numbers_stay_numbers_in_csv(tmp_path, name):
    write_timed(tmp_path, "real", name, 2.0)
    write_timed(tmp_path, "simulated", name, 1.0)
    write_csv(read_runs([tmp_path])[0], tmp_path / "table.csv")
    (row,) = csv.DictReader((tmp_path / "table.csv").read_text().splitlines())
    assert (row["algorithm"], row["time_to_target_error"]) == (f"'{name}", "-0.5")


def test_a_simulated_twin_keeps_its_own_name_for_the_algorithm(tmp_path):
    write_run(tmp_path / "real")
    manifest = write_run(tmp_path / "simulated", "simulated") / "manifest.json"
    manifest.write_text(manifest.read_text().replace("hogwild", "preset"))
    (row,) = records(read_runs([tmp_path])[0])
    assert row["simulated_algorithm"] == "preset" and re.search("preset +2 sim_numa2", printed(tmp_path))


def test_predictions_are_ranked_by_their_samples_a_second(tmp_path):
    for name, workers, step_s, updates in (("a", 8, 1.0, 2), ("a", 32, 2.0, 2), ("async", 16, 1.6, 32)):
        found = {"predicted__step_s": step_s, "predicted__steps": 1, "progress__update": updates}
        found |= {"progress__sample": 2 * 4 * workers, "predicted__tokens_per_s_per_device": 400 / step_s}
        write_run(tmp_path / f"{workers}", "simulated", name, workers, **found)
    rows = records(read_runs([tmp_path])[0])
    found = [(row["num_workers"], row["simulated_samples_per_s"], row["global_batch"]) for row in rows]
    assert found == [(32, 64, 128), (16, 40, 4), (8, 32, 32)] and rows[0]["ranked_by"] == "samples_per_s"
    assert "with 32 workers, at 6,400 tokens a virtual second: 2.00x as fast as a on" in printed(tmp_path)


ERRORS = {"predicted__step_error_frac_low": -0.2, "predicted__step_error_frac_high": 0.2}
ERRORS |= {"predicted__step_error_frac_max": 0.2}


@pytest.mark.parametrize(
    ("slower_s", "known", "ending"),
    [
        (1.4, ERRORS, "the order is unreliable"),
        (1.6, ERRORS, "each)"),
        (1.6, {}, "is unknown"),
        (1.1, ERRORS | {"timed_as__predicted_step_s": 0.5}, "each)"),
    ],
)
def test_the_first_line_doubts_a_lead_within_the_error_of_predictions(tmp_path, slower_s, known, ending):
    """These errors can undo a lead of 1.2 / 0.8 = 1.5, unless both runs are timed by the same predicted step."""
    for name, epoch_s in (("a", 1.0), ("b", slower_s)):
        found = known | {"perf__time_per_epoch_s": epoch_s, "predicted__error_basis": "published steps"}
        write_run(tmp_path / name, "simulated", name, **found)
    first = next(line for line in printed(tmp_path, width=300).splitlines() if line.startswith("fastest"))
    assert first.rstrip().endswith(ending)


@pytest.mark.parametrize(
    ("scaling", "fastest"), [("weak", "real: a on numa2 with 4"), ("strong", "step: a on numa2 with 1")]
)
def test_a_script_that_adds_a_batch_with_each_rank_is_ranked_by_batches(tmp_path, scaling, fastest):
    for workers, step_s in ((1, 1.0), (4, 2.0)):
        config = {"script": {"scaling": scaling}}
        write_run(tmp_path / f"{workers}", "real", "a", workers, config=config, perf__step_s=step_s)
    assert fastest in printed(tmp_path)


@pytest.mark.parametrize(("recorded", "shown"), [(None, 256), (512, 512)])
def test_the_global_batch_is_the_recorded_one_or_fits_the_workers_of_an_old_run(tmp_path, recorded, shown):
    counters = {"progress__sample": 1438, "progress__update": 6, "run__global_batch": recorded}
    write_run(tmp_path / "run", workers=16, config={"algorithm": {"batch_size": 16}}, **counters)
    (row,) = records(read_runs([tmp_path])[0])
    assert row["global_batch"] == shown


def test_the_global_batch_is_shown_where_it_differs(tmp_path):
    found = {"config": {"algorithm": {"batch_size": 16}}, "progress__sample": 1000}  # the last batch is smaller
    for name in ("a", "b"):
        write_run(tmp_path / name, algorithm=name, workers=2, progress__update=32, **found)
    assert "global" not in printed(tmp_path)
    write_run(tmp_path / "c", algorithm="c", workers=8, progress__update=8, **found)
    assert re.findall(r"(\d+) numa2", printed(tmp_path)) == ["32", "32", "128"]
