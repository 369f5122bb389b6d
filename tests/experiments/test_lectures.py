"""Lectures: what their sweeps are, and that a lecture ends with its picture and its sentence."""

import re
import subprocess
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
from commands import python
from pages import ROOT

from experiments.lectures import hogwild
from experiments.lectures.__main__ import NAMES, listed, main, title
from experiments.lectures.amdahl import LECTURE
from experiments.lectures.lecture import by, conclude_sweep
from experiments.manual.examples import examples
from harness.deprecated import lectures as earlier
from harness.errors import UserError


def test_every_lecture_is_listed_with_a_sentence():
    assert len(NAMES) >= 7
    assert all(re.search(rf"^  {name} +\w.*[.?]$", listed(), re.M) for name in NAMES)


def test_the_page_lists_every_lecture():
    page = (ROOT / "experiments/README.md").read_text()
    assert all(f"| `{name}` | {title(name)} |" in page for name in NAMES)
    assert f"[{len(NAMES)} lectures" in (ROOT / "README.md").read_text()


def test_user_overrides_win_and_may_replace_the_hardware():
    assert LECTURE.arguments(["problem=cnn"])[-1] == "problem=cnn"
    real = LECTURE.arguments(["hardware=cpu", "hardware.num_workers=1,2"])
    assert [each for each in real if each.startswith("hardware")][-2:] == ["hardware=cpu", "hardware.num_workers=1,2"]
    assert not [each for each in real if "network" in each or "compute" in each]


def test_the_fit_recovers_a_planted_amdahl_limit():
    rows = [{"run/num_workers": n, "perf/samples_per_s": 1000 / (0.1 + 0.9 / n)} for n in (1, 2, 4, 8)]
    assert "10.0% of the work is not shared" in earlier.conclude_amdahl(
        rows
    ) and "more than 10x" in earlier.conclude_amdahl(rows)


ONE = {  # what the lectures read of a run; its hardware is real, and has neither links nor a choice of precision
    "run/num_workers": 2,
    "time/clock": "wall",
    "varied": {},
    "seed": 0,
    "algorithm": "fsdp",
    "algorithm.learning_rate": 0.1,
    "algorithm.batch_size": 16,
    "algorithm.micro_batches": 4,
    "algorithm.locking": "none",
    "algorithm.sharing": "shared",
    "algorithm.consistency": "synchronous",
    "hardware.pin_policy": "fill",
    "hardware.simd": None,
    "hardware.stragglers": {},
    "perf/samples_per_s": 100.0,
    "perf/updates_per_s": 10.0,
    "perf/compute_frac": 0.5,
    "comm/bytes_per_update": 8.0,
    **{f"mem/{part}_bytes_max": 4.0 for part in ("parameter", "gradient", "optimizer", "activation")},
}


def said(name, *rows):
    lecture = import_module(f"experiments.lectures.{name}").LECTURE
    if lecture.lesson is conclude_sweep:  # that reads the runs' files; the functions of earlier releases take rows
        lecture = replace(lecture, draw=getattr(earlier, f"draw_{name}"), lesson=getattr(earlier, f"conclude_{name}"))
    rows = [ONE | row for row in rows]
    assert lecture.draw(rows).data
    return lecture.words(rows)


@pytest.mark.parametrize("name", NAMES)
def test_a_lecture_of_one_run_claims_no_difference(name):
    assert " times as " not in said(name, reached(1.0) | {"checkpoint.every_s": 2.0, "goodput/frac": 0.9})


@pytest.mark.parametrize(("name", "advice"), [("batch_size", "budget.steps"), ("goodput", "checkpoint.every_s")])
def test_a_lecture_without_a_point_names_the_setting_to_change(name, advice):
    lecture = import_module(f"experiments.lectures.{name}").LECTURE
    assert not lecture.draw([ONE]).data and advice in lecture.words([ONE])


def reached(time_s, **settings):
    """Return a run; None is no time, as the target was missed."""
    times = {"target/time_s": time_s, "stat/epochs_to_target": 10 * time_s} if time_s else {"target/reached": False}
    steps = {"stat/steps_to_target": 100 * time_s} if time_s else {}
    return {f"algorithm.{name}": value for name, value in settings.items()} | times | steps


def test_stragglers_delay_those_that_wait():
    alike = [reached(1.0, consistency=name) for name in ("synchronous", "asynchronous")]
    slow = [reached(time_s, consistency=name) for time_s, name in ((4.0, "synchronous"), (1.5, "asynchronous"))]
    words = said("stragglers", *alike, *({"hardware.stragglers": {3: 5.0}} | each for each in slow))
    assert "the synchronous server 4.0 times as long and the asynchronous server 1.5 times as long" in words


def test_the_best_batch_is_not_the_one_of_fewest_epochs():
    few, fast = reached(0.2, batch_size=4), reached(0.1, batch_size=64) | {"stat/epochs_to_target": 5.0}
    others = [reached(0.3, batch_size=4, learning_rate=0.8), reached(None, batch_size=64, learning_rate=0.8)]
    words = said("batch_size", few, fast, *others)
    assert "Batches of 4 need the fewest epochs (2); batches of 64 need 5" in words and "2 times as fast" in words
    assert words.endswith("1 of 4 runs missed their target.")
    assert "Batches of 4 need the fewest epochs (2), and the least time" in said("batch_size", few)


def test_the_lecture_finds_a_planted_critical_batch_size_and_claims_none_where_steps_do_not_fit():
    def rows(steps):
        return [reached(steps(size) * luck / 100, batch_size=size) for size in (2, 16, 128) for luck in (0.98, 1.02)]

    words = said("batch_size", *rows(lambda size: 30 * (1 + 20 / size)))
    assert "The critical batch size is 20 (" in words and "60 steps" in words and "fewer than 30." in words
    assert "they give no critical batch size" in said("batch_size", *rows(lambda size: 30 * size))
    assert "do not bound the critical batch size" in said("batch_size", *rows(lambda size: 3000 / size))


def test_staleness_compares_each_number_of_workers_at_its_best_learning_rate():
    stale = {"run/num_workers": 8, "async/staleness_mean": 7.0, "perf/samples_per_s": 400.0}
    rows = [reached(0.4, learning_rate=0.1), reached(0.1, learning_rate=0.4)]
    rows += [stale | reached(0.05, learning_rate=0.1), stale | reached(None, learning_rate=0.4)]
    words = said("staleness", *rows)
    assert "A gradient is 7 updates old with 8 workers" in words and "learning rate is 0.1 against 0.4" in words
    assert "process samples 4 times as fast, and reach the target 2 times as fast" in words


def trained(popularity, method, workers, time_s, epochs=1.0):
    """Return a simulated run of the lecture on Hogwild. The method is a lock or `all_reduce`."""
    algorithm = {"algorithm": "hogwild", "algorithm.locking": method}
    if method == "all_reduce":
        algorithm = {"algorithm": method}
    run = {"problem.synthetic_popularity": popularity, "run/num_workers": workers, "time/clock": "virtual"}
    result = {"target/time_s": time_s, "stat/epochs_to_target": epochs} if time_s else {"target/reached": False}
    return ONE | algorithm | run | result


def test_all_methods_are_compared_with_hogwild_on_one_worker_and_the_same_data():
    rows = [trained("uniform", "all_reduce", 1, 4.0), trained("uniform", "all_reduce", 16, 4.0, epochs=2.0)]
    rows += [trained("uniform", "global_spin", 1, 16.0), trained("uniform", "global_spin", 16, 32.0)]
    rows += [trained("uniform", "none", 16, 1.0, epochs=1.25), trained("uniform", "none", 1, 8.0)]
    rows += [trained("zipf", "none", 1, 2.0), trained("zipf", "none", 16, 4.0), trained("zipf", "all_reduce", 16, None)]
    words = said("hogwild", *rows)
    assert "virtual speedups of 16 workers over Hogwild on 1" in words
    assert "Hogwild has 8x (0.80), Hogwild with one spin lock has 0.25x (1.00), minibatch SGD has 2x (0.50)." in words
    assert words.endswith("With text-like features, Hogwild has 0.5x (1.00).\n1 of 9 runs missed their target.")
    drawn = {(trace.yaxis, trace.name): list(trace.y) for trace in hogwild.draw(rows).data}
    assert drawn["y", "Hogwild"] == [1, 8] and drawn["y2", "Hogwild"] == [1, 0.5]
    assert drawn["y3", "minibatch SGD"] == [1, 0.5] and ("y2", "minibatch SGD") not in drawn


def test_real_speedups_of_hogwild_are_labelled_and_rough():
    words = said("hogwild", *(trained("zipf", "none", workers, 1.0) | {"time/clock": "wall"} for workers in (1, 2)))
    assert "the real speedups of 2 workers" in words and "only if no run was disturbed" in words


def test_hogwild_has_no_speedup_if_one_worker_missed_the_target():
    words = said("hogwild", trained("zipf", "none", 1, None), trained("zipf", "none", 2, 1.0))
    assert "missed the target: raise budget.epochs" in words and " has " not in words


@pytest.mark.parametrize(
    ("num_cores", "quota", "workers"),
    [(1, None, [1]), (14, None, [1, 2, 4, 8]), (64, None, [1, 2, 4, 8, 16, 32, 64]), (64, 2.5, [1, 2]), (4, 0.5, [1])],
)
def test_real_workers_have_a_core_each(num_cores, quota, workers, monkeypatch):
    monkeypatch.setattr(hogwild, "read_topology", lambda: SimpleNamespace(num_places=lambda policy: num_cores))
    monkeypatch.setattr(hogwild, "cpu_quota", lambda: quota)
    assert hogwild.list_real_workers() == workers


def test_only_real_hardware_changes_the_numbers_of_workers():
    def count_workers(*typed):
        settings = dict(setting.split("=", 1) for setting in hogwild.LECTURE.arguments(typed))
        return [int(count) for count in settings["hardware.num_workers"].split(",")]

    assert count_workers() == count_workers("hardware=sim_epyc") == [1, 2, 4, 8, 16]
    assert count_workers("hardware=cpu") == hogwild.list_real_workers()
    assert count_workers("hardware=cpu", "hardware.num_workers=1,32") == [1, 32]


def test_gossip_is_compared_on_each_network():
    at = "hardware.network.latency_s"
    pace = {("gossip", 1e-6): 10.0, ("ddp", 1e-6): 20.0, ("gossip", 0.01): 9.0, ("ddp", 0.01): 3.0}
    rows = [{"algorithm": name, at: latency_s, "perf/samples_per_s": each} for (name, latency_s), each in pace.items()]
    assert "1 µs ddp is 2 times as fast as gossip. With a latency of 10 ms gossip is 3 times" in said("gossip", *rows)


def test_the_faster_placement_of_workers_comes_first():
    rows = [
        {"hardware.pin_policy": policy, "perf/samples_per_s": pace} for policy, pace in (("fill", 5), ("siblings", 10))
    ]
    assert "one model, workers on hyperthreads are 2 times as fast as on own cores" in said("hyperthreads", *rows)


def test_matmuls_that_take_no_time_show_no_difference():
    rows = [{"hardware.compute.matmul_precision": name} for name in ("float32", "tf32")]
    assert "A step takes as long with matmuls in any of these formats" in said("tensor_cores", *rows)


def test_speedups_are_over_the_fewest_workers_that_ran():
    rows = [{"run/num_workers": workers, "perf/samples_per_s": 10.0 * workers} for workers in (2, 4, 8)]
    assert "8 workers are 4 times as fast as 2: they share all of the work" in said("amdahl", *rows)


def test_the_lesson_names_the_settings_that_it_averages_over():
    row = reached(1.0, batch_size=4) | {"varied": {"algorithm.batch_size": 4, "problem": "cnn", "seed": 0}}
    assert said("batch_size", row).endswith("Each number is a mean over problem.")


def test_a_value_that_some_runs_lack_has_no_mean():
    rows = [{"seed": 0, "a": 1, "t": 2.0}, {"seed": 1, "a": 1}, {"a": 2, "t": 3.0}, {"a": 2, "t": 5.0}]
    assert by(rows, "a", "t") == {2: 4.0}


def test_a_mistake_is_one_sentence():
    with pytest.raises(UserError, match="no_such"):
        main(["no_such"])


def run_forked(command: list[str], check: bool) -> subprocess.CompletedProcess:
    """Run a lecture's sweep in a process that has imported torch already."""
    return python(*command[1:])


def lack_browser(figure: object, path: Path) -> None:
    """Refuse to draw an SVG, as a machine without a browser does. A browser takes many seconds to start."""
    raise UserError("there is no browser")


def list_figures(text: str) -> list[float]:
    return [float(figure) for figure in re.findall(r"\d+(?:\.\d+)?", text)]


SHORT = "amdahl hardware.num_workers=1,4 problem.hidden_sizes=[4]"


@pytest.mark.slow(except_for=["amdahl hardware.num_workers=1,4 problem.hidden_sizes=[4]"])
@pytest.mark.parametrize("typed", [SHORT, *NAMES])
def test_a_lecture_ends_with_its_sentence_and_its_picture(typed, capfd, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if typed == SHORT:
        monkeypatch.setattr("experiments.lectures.lecture.subprocess", SimpleNamespace(run=run_forked))
        monkeypatch.setattr("experiments.pictures.save", lack_browser)
    assert main(typed.split()) == 0
    printed = capfd.readouterr().out
    assert re.search(r"\n.+\.\npicture: \S+picture\.html", printed)
    (page,) = tmp_path.rglob("picture.html")
    assert "Plotly.newPlot" in page.read_text()
    for example in examples((ROOT / "README.md").read_text()):
        if example.commands == f"twinclock lecture {typed}":
            # Another processor rounds otherwise, which may move a crossing by one probe, or 10%.
            assert list_figures(example.excerpt(printed)) == pytest.approx(list_figures(example.shown), rel=0.1)
