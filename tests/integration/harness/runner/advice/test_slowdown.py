"""A parallel run that is slower than its baseline names the cause, and its command is faster. Times are virtual."""

import json
import re
import shlex

import pytest
from commands import command
from composed import setup

from harness.runner.advice.remedies import merge_overrides, suggest_remedy
from harness.runner.advice.slowdown import find_causes, is_slower
from harness.runner.baselines.setups import make_baseline

SPARSE = "hardware=sim_numa2 problem.synthetic_samples=20000 budget.epochs=2 target.loss=0.55"
DIGITS = "hardware=sim_ethernet problem=digits_mlp budget.epochs=0.6 target.loss=2.1"
FAR = f"{DIGITS} hardware.network.latency_s=1e-3"


def summary_of(arguments, folder):
    before = set(folder.glob("2*/*/summary.json"))
    done = command(*arguments)
    assert done.returncode == 0, done.stderr
    (path,) = set(folder.glob("2*/*/summary.json")) - before
    return json.loads(path.read_text()), done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        (f"{SPARSE} algorithm=hogwild", "cache lines"),
        ("algorithm=hogwild hardware=sim_numa2 budget.epochs=4", "cache lines"),
        (f"{FAR} algorithm=all_reduce algorithm.accumulate=2", "communication"),
        (f"{DIGITS} algorithm=all_reduce", "epochs"),
        (f"{DIGITS} algorithm=pipeline", "even one worker"),
        (f"{DIGITS} algorithm=gossip hardware.stragglers={{1:20.0}}", "stragglers"),
    ],
)
def test_the_printed_command_reaches_the_target_sooner(tmp_path, settings, cause):
    common = ["hardware.num_workers=2", "budget.observations=6", "tracking=files", f"runs_dir={tmp_path}"]
    slow, printed = summary_of([*settings.split(), *common], tmp_path)
    assert slow["speedup/time_to_target"] < 1 and re.search(rf"slower +[^;\n]*{cause}", printed), printed
    (line,) = re.findall(r"^  try +(.*)", printed, re.M)
    better, _ = summary_of([*shlex.split(line)[2:], "baseline=none"], tmp_path)
    assert better["target/time_s"] < slow["target/time_s"]


def test_a_slow_run_prints_its_cause_and_one_command(tmp_path):
    typed = ["algorithm=hogwild", "hardware=sim_numa2", "budget.epochs=0.1", "budget.observations=1"]
    summary, printed = summary_of([*typed, "tracking=files", f"runs_dir={tmp_path}"], tmp_path)
    assert re.findall(r"^  (slower|try) ", printed, re.M) == ["slower", "try"]
    assert "cache lines" in summary["speedup/cause"]
    assert "algorithm.sharing=replica_per_worker" in summary["speedup/command"]


@pytest.mark.slow
def test_the_command_keeps_a_default_problem_that_another_algorithm_would_not_get(tmp_path):
    typed = ["algorithm=svrg", "hardware=sim_numa2", "budget.epochs=2", "target.loss=0.55", "budget.observations=4"]
    done = command(*typed, "tracking=files", runs_dir=tmp_path, as_typed=True)
    assert "slower" in done.stdout, done.stdout + done.stderr
    (path,) = tmp_path.glob("2*/*/summary.json")
    words = json.loads(path.read_text())["speedup/command"].split()
    assert {"algorithm=sgd", "problem=logistic_regression"} <= set(words)


@pytest.mark.parametrize(
    ("typed", "has_shards"),
    [
        ("", True),
        ("hardware=sim_numa4", True),
        ("hardware=sim_cpu", False),
        ("hardware.num_workers=16 hardware.memory.pin_policy=fill", False),  # the two replicas share a socket
        ("data.order=permuted", False),
        ("problem=word2vec", False),
        ("problem=svm problem.path={file}", False),  # a file may be sorted by class
    ],
)
def test_replicas_get_shards_of_the_data_only_where_these_help(tmp_path, typed, has_shards):
    file = tmp_path / "sorted.svm"
    file.write_text("-1 1:1 9000:1\n" * 20 + "1 2:1\n" * 20)
    words = ["algorithm=hogwild", "hardware=sim_numa2", *typed.format(file=file).split()]
    remedy = suggest_remedy("contention", setup(*words), reached=True, is_faster_alone=False)
    assert "algorithm.sharing=replica_per_worker" in remedy
    assert ("data=sharded_per_node" in remedy) == has_shards
    setup(*merge_overrides(words, remedy))


@pytest.mark.parametrize("hardware", ["sim_numa2", "numa2"])
def test_the_command_that_repeats_the_baseline_has_its_local_memory(hardware):
    words = ["algorithm=hogwild", f"hardware={hardware}", "hardware.num_workers=2"]
    remedy = suggest_remedy("epochs", setup(*words), reached=False, is_faster_alone=True)
    assert setup(*merge_overrides(words, remedy)).hardware == make_baseline(setup(*words)).hardware


@pytest.mark.parametrize(
    ("measured", "kind"),
    [
        ({"perf/disturbed_frac": 0.15}, "contention"),
        ({"perf/disturbed_frac": 0.5}, "disturbance"),
        ({"perf/idle_frac": 0.7}, "waiting"),
        ({"perf/comm_frac": 0.7}, "communication"),
        ({"run/tags": ["oversubscribed"]}, "oversubscription"),
    ],
)
def test_the_largest_cause_of_a_slowdown_is_listed_first(measured, kind):
    alone = {"run/num_workers": 1, "perf/samples_per_s": 100}
    run = {"run/num_workers": 2, "perf/samples_per_s": 58, "run/tags": []} | measured
    assert find_causes(setup(*SPARSE.split()), run, alone, alone)[0].kind == kind


@pytest.mark.parametrize(("compute_frac", "words"), [(0.25, "75% of their time outside"), (0.99, "same cache lines")])
def test_python_between_the_kernels_of_real_threads_is_not_blamed_on_cache_lines(compute_frac, words):
    alone = {"run/num_workers": 1, "perf/samples_per_s": 100, "perf/compute_frac": 1.0, "time/run_s": 1.0}
    run = alone | {"run/num_workers": 2, "perf/samples_per_s": 50, "run/tags": []}
    run |= {"perf/compute_frac": compute_frac, "perf/other_frac": 1 - compute_frac}
    first, second, *_ = find_causes(setup(*SPARSE.split(), "hardware=cpu"), run, alone, alone)
    assert words in first.sentence and second.cost < 1.1


@pytest.mark.parametrize(("margin", "is_named"), [(0.1, True), (0.3, False)])
def test_a_cause_is_named_only_beyond_the_spread_of_its_timings(margin, is_named):
    baseline = {"run/num_workers": 1, "perf/samples_per_s": 140}
    alone = {"run/num_workers": 1, "perf/samples_per_s": 100}
    run = {"run/num_workers": 2, "perf/samples_per_s": 58, "run/tags": []}
    run |= {"speedup/timing_margin_frac": margin, "speedup/self_margin_frac": margin}
    kinds = [cause.kind for cause in find_causes(setup(*SPARSE.split()), run, baseline, alone)]
    assert kinds[0] == "contention" and ("overhead" in kinds) == is_named


@pytest.mark.parametrize("alone_rate", [200, 300])
def test_the_cause_explains_the_throughput_up_to_the_target(alone_rate):
    baseline = {"run/num_workers": 1, "perf/samples_per_s": 200, "target/samples_per_s": 100, "target/time_s": 1}
    alone = {"run/num_workers": 1, "perf/samples_per_s": alone_rate}
    run = {"run/num_workers": 2, "perf/samples_per_s": 20, "target/samples_per_s": 25, "target/time_s": 4}
    run |= {"run/tags": [], "speedup/throughput_over": "target"}
    assert "a sample took 8x" in find_causes(setup(*SPARSE.split()), run, baseline, alone)[0].sentence


ALONE = {"run/num_workers": 1, "perf/samples_per_s": 100, "stat/epochs_to_target": 1}
INTERRUPTED = {"time/run_s": 10, "goodput/frac": 0.1}


def summarize(comm=0.0, idle=0.0, longer=1.0):
    """Return the summary of four workers that need three times the epochs of `ALONE`, and `longer` times its work."""
    run = {"run/num_workers": 4, "run/tags": [], "target/reached": True, "progress/epoch": 3}
    rate = 400 * (1 - comm - idle) / longer
    return run | {"perf/comm_frac": comm, "perf/idle_frac": idle, "perf/samples_per_s": rate}


@pytest.mark.parametrize(
    ("settings", "run", "kind", "cost"),
    [
        ("", summarize(comm=0.5, idle=0.49), "communication", 51),
        ("", summarize(comm=0.009, idle=0.99), "waiting", 100),
        ("hardware.cores=2", summarize(comm=0.9, longer=2), "communication", 10),
        ("hardware.cores=1", summarize(longer=4), "oversubscription", 4),
        ("+hardware.stragglers={0:5.0}", summarize(idle=0.6, longer=2), "stragglers", 5),
        ("+hardware.stragglers={0:5.0}", summarize(comm=0.9, idle=0.06, longer=2), "communication", 10),
        ("", summarize(comm=0.9) | {"target/time_s": 5, "target/exchange_s": 4}, "exchange", 5),
        ("", summarize(idle=0.9) | INTERRUPTED | {"goodput/save_s": 9}, "checkpoints", 10),
        ("", summarize(comm=0.95) | INTERRUPTED | {"goodput/save_s": 0}, "faults", 10),
        ("", summarize(comm=0.5), "epochs", 3),
    ],
)
def test_a_cause_costs_the_speedup_from_removing_it(settings, run, kind, cost):
    slow = setup(*f"{DIGITS} algorithm=all_reduce hardware.num_workers=4 {settings}".split())
    first = find_causes(slow, run, ALONE, ALONE)[0]
    assert (first.kind, first.cost) == (kind, pytest.approx(cost))


@pytest.mark.parametrize(("steps", "advice"), [(1000, "algorithm.period=36"), (50, "algorithm=sgd")])
def test_a_period_is_suggested_only_if_it_can_remove_the_communication(steps, advice):
    slow = setup(*DIGITS.split(), "algorithm=all_reduce")
    assert advice in suggest_remedy("communication", slow, True, False, cost=10, run={"stat/steps_to_target": steps})


def test_equal_devices_replace_the_settings_of_slow_ones():
    typed = ["algorithm=federated", "algorithm/devices=lognormal", "algorithm.devices.sigma=3"]
    settings = suggest_remedy("devices", setup(*DIGITS.split(), *typed), reached=True, is_faster_alone=False)
    assert merge_overrides(typed, settings) == ["algorithm=federated", "algorithm/devices=equal"]


def test_a_missed_target_counts_as_slower_once_the_baseline_would_have_finished():
    reached = {"target/time_s": 2, "time/run_s": 9, "perf/samples_per_s": 1}
    early, late = ({"time/run_s": time_s, "perf/samples_per_s": 5} for time_s in (1, 3))
    assert is_slower(late, reached) and not is_slower(early, reached) and not is_slower(reached, late)


def test_advice_to_switch_algorithm_keeps_the_optimizer_and_drops_other_settings():
    typed = [*DIGITS.split(), "algorithm=diloco", "algorithm.period=3", "algorithm.optimizer.weight_decay=0.3"]
    slow = setup(*typed)
    new = setup(*merge_overrides(typed, suggest_remedy("waiting", slow, reached=True, is_faster_alone=False)))
    assert new.choices["algorithm"] == "sgd"
    for key in ("optimizer", "learning_rate", "batch_size"):
        assert getattr(new.algorithm, key) == getattr(slow.algorithm, key)
