"""Lectures: what their sweeps are, and that a lecture ends with its picture and its sentence."""

import gzip
import json
import re
import subprocess
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
from commands import python
from pages import ROOT

from experiments.lectures import amdahl, bubbles, hogwild, sharding
from experiments.lectures.__main__ import NAMES, listed, main, title
from experiments.lectures.amdahl import LECTURE
from experiments.lectures.lecture import REAL_TIMES, Lecture, by
from experiments.lectures.lecture import rows as read_rows
from experiments.manual.examples import examples
from harness.compare.plots.timelines import FILE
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


ONE = {  # what the lectures read of a run; its hardware is real, and has neither links nor a choice of precision
    "run/num_workers": 2,
    "time/clock": "wall",
    "run/directory": Path("no_such_run"),
    "varied": {},
    "problem": "word2vec",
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
    rows = [ONE | row for row in rows]
    assert lecture.draw(rows).data
    return lecture.words(rows)


@pytest.mark.parametrize("name", NAMES)
def test_a_lecture_of_one_run_claims_no_difference(name):
    assert " times as " not in said(name, reached(1.0) | {"checkpoint.every_s": 2.0, "goodput/frac": 0.9})


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize(("clock", "word", "other"), [("wall", "real", "virtual"), ("virtual", "virtual", "real")])
def test_a_picture_names_its_clock(name, clock, word, other):
    row = ONE | reached(1.0) | {"checkpoint.every_s": 2.0, "goodput/frac": 0.9, "time/clock": clock}
    lecture = import_module(f"experiments.lectures.{name}").LECTURE
    titles = " ".join(axis.title.text or "" for axis in lecture.draw([row]).select_xaxes())
    titles += " ".join(axis.title.text or "" for axis in lecture.draw([row]).select_yaxes())
    assert word in titles and other not in titles
    assert (REAL_TIMES in lecture.words([row])) == (word == "real")


def scale(throughputs):
    """Return a run for each number of workers, with its throughput."""
    return [ONE | {"run/num_workers": workers, "perf/samples_per_s": rate} for workers, rate in throughputs.items()]


def test_the_fit_recovers_a_planted_serial_fraction_and_draws_the_law_beyond_the_runs():
    rows = scale({workers: 1000 / (0.1 + 0.9 / workers) for workers in (1, 2, 4, 8)})
    words = said("amdahl", *rows)
    assert "a serial fraction of 10.0%" in words and "more than 10 times as fast as one" in words
    traces = {trace.name: trace for trace in amdahl.draw(rows).data}
    assert traces["runs"].mode == "markers" and max(traces["Amdahl's law, 10.0% serial"].x) > 8
    assert list(traces["limit: 10x"].y) == [10, 10]


@pytest.mark.parametrize(
    ("throughputs", "reason"),
    [
        ({1: 10.0, 2: 8.0}, "needs three values"),
        ({1: 10.0, 2: 19.0, 4: 30.0, 8: 12.0}, "do not follow"),
        ({1: 10.0, 2: 6.7, 4: 5.7}, "do not follow"),  # the law's formula fits, but with a fraction of 200%
    ],
)
def test_speedups_that_do_not_show_amdahls_law_give_no_fraction(throughputs, reason):
    rows = scale(throughputs)
    words = said("amdahl", *rows)
    assert reason in words and "%" not in words
    assert not [trace for trace in amdahl.draw(rows).data if "law" in (trace.name or "")]


def pipeline(count, throughput, idle):
    """Return a run of four stages with this many micro-batches."""
    results = {"perf/samples_per_s": throughput, "perf/idle_frac": idle, "pipeline/bubble_frac": 3 / (count + 3)}
    return ONE | {"algorithm.micro_batches": count} | results


def test_bubbles_compares_the_idle_time_with_the_formula():
    words = said("bubbles", pipeline(64, 50.0, 0.1), pipeline(1, 100.0, 0.7), pipeline(9, 200.0, 0.3))
    assert "100 samples a real second, and are 70% idle (formula: 75%)" in words
    assert "9 micro-batches are best, and 2 times as fast as 1" in words and "too small" in words
    assert "too small" not in said("bubbles", pipeline(1, 100.0, 0.7), pipeline(9, 200.0, 0.3))
    assert "gain nothing" in said("bubbles", pipeline(1, 100.0, 0.7), pipeline(9, 90.0, 0.3))


def test_bubbles_draws_only_the_first_step_of_a_timeline(tmp_path):
    slices = [("step", "step 0", 0, 4000), ("compute", "compute", 1000, 2000), ("compute", "compute", 5000, 1000)]
    events = [{"pid": 0, "cat": kind, "name": name, "ts": begin, "dur": length} for kind, name, begin, length in slices]
    (tmp_path / FILE).write_bytes(gzip.compress(json.dumps({"traceEvents": events}).encode()))
    timeline = bubbles.draw([pipeline(1, 100.0, 0.7) | {"run/directory": tmp_path}]).data[0]
    assert (list(timeline.base), list(timeline.x)) == ([1], [2])


def test_sharding_states_memory_bytes_and_time():
    copied = {"algorithm": "ddp", "mem/parameter_bytes_max": 4e9, "comm/bytes_per_update": 2e9}
    sharded = {"algorithm": "fsdp", "mem/parameter_bytes_max": 1e9, "comm/bytes_per_update": 3e9}
    words = said("sharding", copied, sharded)
    assert "With ddp, a worker keeps 4 GB. A step has a payload of 2 GB, and takes 100 real ms." in words
    assert "fsdp keeps 25% of the memory of ddp, and sends 1.5 times as much payload" in words
    shrunk = {"problem.layers": 4, "problem.width": 128}
    assert "shrunk" not in words
    assert "shrunk to 4 layers of width 128" in said("sharding", copied | shrunk, sharded | shrunk)


@pytest.mark.parametrize(
    ("typed", "is_shrunk"),
    [
        ([], False),
        (["hardware.num_workers=2", "algorithm=ddp,fsdp"], False),
        (["hardware=sim_dgx"], True),
        (["algorithm.batch_size=8"], True),
        (["hardware=cpu", "problem.vocabulary=256"], True),
    ],
)
def test_sharding_shrinks_its_model_for_settings_with_which_it_might_not_fit(typed, is_shrunk):
    arguments = sharding.LECTURE.arguments(typed)
    assert ("problem.layers=4" in arguments) == is_shrunk
    assert arguments[len(arguments) - len(typed) :] == typed


def test_the_picture_of_amdahls_law_has_the_limit_of_the_lesson_if_one_worker_did_not_run():
    runs = [{"run/num_workers": count, "perf/samples_per_s": 1 / (0.1 + 0.9 / count)} for count in (8, 16, 32)]
    assert "more than 10 times as fast as one" in said("amdahl", *runs)
    assert "limit: 10x" in amdahl.draw([ONE | run for run in runs]).to_json()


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
    assert "the synchronous server needs 4 times as long to the target: 4 real s against 1 real s" in words
    assert "the asynchronous server needs 1.5 times as long" in words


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


def trained(problem, method, workers, time_s, epochs=1.0):
    """Return a simulated run of the lecture on Hogwild. The method is a lock or `all_reduce`."""
    algorithm = {"algorithm": "hogwild", "algorithm.locking": method}
    if method == "all_reduce":
        algorithm = {"algorithm": method}
    run = {"problem": problem, "run/num_workers": workers, "time/clock": "virtual"}
    result = {"target/time_s": time_s, "stat/epochs_to_target": epochs} if time_s else {"target/reached": False}
    return ONE | algorithm | run | result


def test_all_methods_are_compared_with_hogwild_on_one_worker_and_the_same_data():
    rows = [trained("word2vec", "all_reduce", 1, 4.0), trained("word2vec", "all_reduce", 16, 4.0, epochs=2.0)]
    rows += [trained("word2vec", "global_spin", 1, 16.0), trained("word2vec", "global_spin", 16, 32.0)]
    rows += [trained("word2vec", "none", 16, 1.0, epochs=1.25), trained("word2vec", "none", 1, 8.0)]
    rows += [trained("svm", "none", 1, 2.0), trained("svm", "none", 16, 4.0), trained("svm", "all_reduce", 16, None)]
    words = said("hogwild", *rows)
    assert "virtual speedups of 16 workers over Hogwild on 1" in words
    assert "word2vec: Hogwild 8x (0.80), Hogwild with one spin lock 0.25x (1.00), minibatch SGD 2x (0.50).\n" in words
    assert "\n  Hogwild gains.\n" in words
    assert words.endswith("On svm: Hogwild 0.5x (1.00).\n  Hogwild loses.\n1 of 9 runs missed their target.")
    drawn = {(trace.yaxis, trace.name): list(trace.y) for trace in hogwild.draw(rows).data}
    assert drawn["y", "Hogwild"] == [1, 8] and drawn["y2", "Hogwild"] == [1, 0.5]
    assert drawn["y3", "minibatch SGD"] == [1, 0.5] and ("y2", "minibatch SGD") not in drawn


def test_hogwild_says_how_well_the_most_workers_have_learned():
    loss = {"start/eval/loss": 4.0, "eval/loss": 2.0, "async/conflict_frac": 0.25}
    one = trained("svm", "none", 1, 1.0) | loss | {"eval/loss": 1.0}
    two = trained("svm", "none", 2, 1.0) | loss
    words = said("hogwild", one, two)
    assert "neither gains nor loses. 25% of its updates collide. Its test loss goes from 4 to 2." in words
    accuracy = {"start/eval/accuracy": 0.5, "eval/accuracy": 0.56}
    assert "Its test accuracy goes from 50% to 56%." in said("hogwild", one, two | accuracy)


@pytest.mark.parametrize(
    ("typed", "problems"),
    [
        ("seed=0,1", {"word2vec", "logistic_regression"}),
        ("problem.synthetic_samples=1000,2000", {"logistic_regression"}),
        ("problem=svm", {"logistic_regression"}),
        ("problem.path=mine.svm", {"logistic_regression"}),
        ("problem=logistic_regression,svm", {"logistic_regression"}),
        ("target.loss=0.4", {"logistic_regression"}),
        ("problem=word2vec", {"word2vec"}),
        ("problem=word2vec,logistic_regression", {"word2vec", "logistic_regression"}),
    ],
)
def test_a_setting_of_one_problem_runs_only_the_parts_with_that_problem(typed, problems):
    assert {name.split("/")[0] for name in hogwild.LECTURE.choose_parts([typed])} == problems


def record_sweeps(monkeypatch, typed, statuses=()):
    """Give the lecture on Hogwild without training. Return its status, and the settings of each sweep by its folder."""
    sweeps = {}
    remaining = iter(statuses)

    def run(command, check):
        settings = dict(word.split("=", 1) for word in command[3:])
        sweeps[settings["hydra.sweep.dir"]] = settings
        return SimpleNamespace(returncode=next(remaining, 0))

    monkeypatch.setattr("experiments.lectures.lecture.subprocess", SimpleNamespace(run=run))
    return hogwild.LECTURE.run(Path(), typed.split()), sweeps


@pytest.mark.parametrize(
    ("typed", "general"),
    [
        ("word2vec,logistic_regression", "logistic_regression"),
        ("svm,word2vec,logistic_regression", "svm,logistic_regression"),
    ],
)
def test_each_typed_problem_trains_in_its_own_part(monkeypatch, typed, general):
    _, sweeps = record_sweeps(monkeypatch, f"hardware=sim_cpu problem={typed}")
    assert [settings["problem"] for settings in sweeps.values()] == ["word2vec", general] * 2


@pytest.mark.parametrize(("statuses", "status", "count"), [([1], 0, 4), ([1] * 4, 1, 4), ([0, 130], 130, 2)])
def test_a_lecture_goes_on_after_a_failed_part_but_not_after_an_interrupt(monkeypatch, statuses, status, count):
    ended, sweeps = record_sweeps(monkeypatch, "hardware=sim_cpu", statuses)
    assert (ended, len(sweeps)) == (status, count)


@pytest.mark.parametrize(
    ("typed", "key", "policies"),
    [
        ("", "hardware.memory.memory_policy", {"1": "first_touch", "2,4": None}),
        ("hardware=numa2", "hardware.memory_policy", {"1": "first_touch", "2,4": None}),
        ("hardware.memory.memory_policy=bind:1", "hardware.memory.memory_policy", {"1,2,4": "bind:1"}),
        ("hardware=cpu", "hardware.memory_policy", {"1,2,4": None}),
    ],
)
def test_the_reference_of_a_lecture_does_not_interleave_its_memory(monkeypatch, typed, key, policies):
    _, sweeps = record_sweeps(monkeypatch, f"{typed} hardware.num_workers=1,2,4")
    assert {settings["hardware.num_workers"]: settings.get(key) for settings in sweeps.values()} == policies


def test_no_other_method_stands_in_for_a_baseline_that_failed():
    rows = [trained("svm", "none", workers, 1.0) for workers in (1, 2)]
    rows += [trained("word2vec", "all_reduce", workers, 1.0) for workers in (1, 2)]
    assert "On word2vec: there is no speedup, since the baseline has failed" in said("hogwild", *rows)
    diverged = trained("word2vec", "none", 1, None) | {"run/status": "diverged"}
    assert "has diverged: lower algorithm.learning_rate" in said("hogwild", *rows, diverged)


@pytest.mark.slow
def test_the_regression_runs_after_word2vec_has_diverged(capfd, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("experiments.lectures.lecture.subprocess", SimpleNamespace(run=run_forked))
    monkeypatch.setattr("experiments.pictures.save", lack_browser)
    assert main(["hogwild", "hardware.num_workers=1,2", "algorithm.learning_rate=0.5"]) == 0
    assert re.search(r"On word2vec: .*diverged.*\nOn logistic_regression: Hogwild 0\.", capfd.readouterr().out)


def test_real_speedups_of_hogwild_are_labelled_and_rough():
    words = said("hogwild", *(trained("svm", "none", workers, 1.0) | {"time/clock": "wall"} for workers in (1, 2)))
    assert "the real speedups of 2 workers" in words and "only if no run was disturbed" in words


def test_hogwild_has_no_speedup_if_one_worker_missed_the_target():
    words = said("hogwild", trained("svm", "none", 1, None), trained("svm", "none", 2, 1.0))
    assert "missed the target: raise budget.epochs" in words and "x (" not in words and "gains" not in words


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
    steps_s = {("gossip", 1e-6): 0.002, ("ddp", 1e-6): 0.001, ("gossip", 0.01): 0.022, ("ddp", 0.01): 0.121}
    rows = []
    for (name, latency_s), step_s in steps_s.items():
        rows.append({"algorithm": name, at: latency_s, "perf/updates_per_s": 1 / step_s})
    words = said("gossip", *rows)
    assert "1 µs, ddp is 2 times as fast as gossip" in words and "10 ms, gossip is 5.5 times as fast as ddp" in words
    assert "a step waits is 2 with gossip and 12 with ddp" in words
    assert "On this hardware, gossip and ddp tie" in said("gossip", {"algorithm": "gossip"}, {"algorithm": "ddp"})


def test_the_faster_placement_of_workers_comes_first():
    rows = [
        {"hardware.pin_policy": policy, "perf/samples_per_s": pace} for policy, pace in (("fill", 5), ("siblings", 10))
    ]
    words = said(
        "hyperthreads", *(row | {"varied": {"hardware.pin_policy": row["hardware.pin_policy"]}} for row in rows)
    )
    assert "workers on hyperthreads process 10 samples a real second, 2 times as many as on separate cores" in words
    assert "cache lines travel" in words and "a mean over" not in words


def test_matmuls_that_take_no_time_show_no_difference():
    rows = [{"hardware.compute.matmul_precision": name} for name in ("float32", "tf32")]
    assert "A step takes as long with matmuls in any of these formats" in said("tensor_cores", *rows)


def test_speedups_are_over_the_fewest_workers_that_ran():
    rows = [{"run/num_workers": workers, "perf/samples_per_s": 10.0 * workers} for workers in (2, 4, 8)]
    assert "8 workers are 4 times as fast as 2.\nThey share all of the work" in said("amdahl", *rows)


def test_the_lesson_names_the_settings_that_it_averages_over():
    rows = []
    for problem in ("cnn", "digits_mlp"):
        varied = {"algorithm.batch_size": 4, "problem": problem, "seed": 0}
        rows.append(reached(1.0, batch_size=4) | {"varied": varied})
    assert said("batch_size", *rows).endswith("Each number is a mean over problem.")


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
    assert "Plotly.newPlot" in page.read_text() and f"twinclock lecture {typed.split()[0]}" in page.read_text()
    if typed == SHORT:  # a user's lecture without a picture or a lesson gets those of the report
        plain = Lecture(LECTURE.machine, LECTURE.sweep)
        rows = read_rows(page.parent)
        assert plain.draw(rows).data and "4 workers" in plain.words(rows)
    for example in examples((ROOT / "docs/guides/hogwild.md").read_text()):
        if example.commands == f"twinclock lecture {typed}":
            # Another processor rounds otherwise, which may move a crossing by one probe, or 10%.
            assert list_figures(example.excerpt(printed)) == pytest.approx(list_figures(example.shown), rel=0.1)
