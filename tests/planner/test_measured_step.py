"""`measured.step_s` and `measured.run`: one measured step scales the computing of runs, `timed_as` and plans."""

import shutil
from statistics import median

import pytest
from commands import command, module
from composed import setup
from predicting import LLAMA

from harness.commands.plan.answer import Answer
from harness.commands.plan.layouts import Candidate
from harness.commands.plan.preference import Standing, preferred
from harness.commands.plan.question import asked
from harness.commands.plan.search import Found
from harness.commands.plan.simulation import KINDS, Prediction, predict
from harness.errors import UserError
from harness.problems.outline import shapes_of
from harness.records.record import Record
from harness.runner.building.measured_step import TOLERANCE, solve_factor
from harness.runner.program.making import make_program

SLOW = ("hardware=sim_dgx", "hardware.num_workers=2", "hardware.network.inside_bandwidth_bytes_per_s=1e9")
SIZED = ("problem=sized", "problem.parameters=25557032", "problem.layers=4")
SHARDED = " ".join(("algorithm=fsdp", "hardware=sim_dgx", *LLAMA, "hardware.num_workers=2"))


def predict_run(*overrides):
    composed = setup(*overrides)
    return composed.machine.execute(make_program(composed), lambda samples: None).metrics


def test_a_step_on_one_device_scales_the_computing_and_not_the_network():
    own = ("algorithm=all_reduce", *LLAMA, "problem.layers=1", *SLOW)
    plain = predict_run(*own)
    scaled = predict_run(*own, "measured.step_s=0.5")
    alone = predict_run(*own, "measured.step_s=0.5", "hardware.num_workers=1")
    assert alone["predicted/step_s"] == pytest.approx(0.5, rel=TOLERANCE)
    sending_s = plain["predicted/step_s"] * plain["predicted/exposed_comm_frac"]
    assert scaled["predicted/step_s"] == pytest.approx(0.5 + sending_s, rel=0.1)  # the host works ahead meanwhile


@pytest.mark.slow
def test_a_step_and_a_number_of_parameters_compare_the_families():
    given = (*SIZED, *SLOW, "measured.step_s=0.2")
    composed = setup("algorithm=all_reduce", *given)
    assert sum(each.numel() for each in shapes_of(composed.problem).parameters()) == 25557032
    assert setup("algorithm=gossip", *given).scaling == composed.scaling
    in_hosts = ("algorithm=gossip", "algorithm/inner=all_reduce", *given, "hardware.num_workers=16")
    assert setup(*in_hosts).scaling == composed.scaling
    sending_s = 4 * 25557032 / 1e9 / composed.hardware.protocol.pair_efficiency
    blocking_s = predict_run("algorithm=all_reduce", *given)["predicted/step_s"]
    assert blocking_s == pytest.approx(0.2 + sending_s, rel=0.01)  # the rest is latency
    assert 0.2 < predict_run("algorithm=ddp", *given)["predicted/step_s"] < 0.95 * blocking_s


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["all_reduce", "gossip"])
def test_a_small_model_is_timed_as_the_measured_one(algorithm):
    own = (f"algorithm={algorithm}", *SLOW, "measured.step_s=0.2")
    large = [each.replace("problem", "timed_as") for each in SIZED]
    composed = setup(*own, "problem=digits_mlp", *large, "budget.steps=20")
    run_s = composed.machine.execute(make_program(composed), lambda samples: None).run_s
    assert run_s / 20 == pytest.approx(predict_run(*own, *SIZED)["predicted/step_s"], rel=0.05)  # one step of 20


@pytest.mark.slow
def test_a_step_with_its_settings_gives_runs_and_plans_the_same_factor():
    step_s = 1.5 * predict_run(*SHARDED.split())["predicted/step_s"]
    given = (f"measured.step_s={step_s}", f"measured.settings={SHARDED}")
    assert predict_run(*SHARDED.split(), *given)["predicted/step_s"] == pytest.approx(step_s, rel=TOLERANCE)
    question = asked((*LLAMA, "hardware.num_workers=2", *given), 2, None, None)
    assert question.setup.scaling == setup(*SHARDED.split(), *given).scaling
    answer = Answer(question, Found(1, [predict(question, Candidate(2, 1, 1, 1, 1, "none", False))]), 1)
    assert answer.remarks()[0].startswith("Scaled by a step of")
    assert SHARDED in answer.entries()[0]["scaled_by"]


@pytest.mark.slow
def test_another_batch_size_needs_the_command_of_the_measured_step(tmp_path):
    own = ("algorithm=all_reduce", *SIZED, "hardware=sim_dgx", "hardware.num_workers=1")
    done = command("-m", *own, "measured.step_s=0.2", "algorithm.batch_size=32,64", runs_dir=tmp_path)
    assert done.returncode and "varies algorithm.batch_size" in " ".join((done.stdout + done.stderr).split())
    given = ("measured.step_s=0.2", f"measured.settings={' '.join(own)}", "algorithm.batch_size=64")
    assert predict_run(*own, *given, "problem.batch_size=32")["predicted/step_s"] == pytest.approx(0.4, rel=0.01)
    with pytest.raises(UserError, match="batch_size must be 32"):
        setup(*own, *given)


@pytest.mark.parametrize("measured_s", [0.5, 1.2])
def test_a_step_that_communication_decides_is_refused(measured_s):
    with pytest.raises(UserError, match="fewer devices"):
        solve_factor(lambda factor: 1 + 0.05 * factor, measured_s)


def test_the_error_of_a_sized_model_names_the_setting_that_was_typed():
    with pytest.raises(UserError, match=r"^measured\.step_s must be > 0, got -1"):
        setup(*SIZED, "algorithm=ddp", "measured.step_s=-1")


MISTAKES = {
    "needs a layout": ("measured.step_s=1",),
    "whole command": ("measured.step_s=1", "measured.settings=hardware.num_workers=8"),
    "same hardware/compute": ("measured.step_s=1", f"measured.settings={SHARDED} hardware/compute=a100"),
    "add measured.step_s": (f"measured.settings={SHARDED}",),
    "one real run": ("measured.run=nowhere",),
    "has its own step": ("measured.run=nowhere", "measured.step_s=1"),
}


@pytest.mark.parametrize("words", MISTAKES)
def test_a_step_that_says_nothing_about_the_run_is_refused(words):
    with pytest.raises(UserError, match=f"^measured.*{words}"):
        setup(*SHARDED.split(), *MISTAKES[words])


@pytest.mark.slow
def test_a_run_scaled_by_a_real_one_opens_and_resumes_when_that_is_gone(tmp_path):
    own = ("algorithm=all_reduce", "problem=digits_mlp", "hardware.num_workers=1", "budget.steps=40")
    own += ("baseline=none", "tracking=files")
    real = Record(tmp_path / "real")
    scaled = Record(tmp_path / "scaled")
    assert command(*own, "hardware=cpu", f"hydra.run.dir={real.directory}", runs_dir=tmp_path).returncode == 0
    own += ("hardware=sim_cpu", f"measured.run={real.directory}", "checkpoint.every_epochs=100", "checkpoint.keep=1")
    done = command(*own, f"hydra.run.dir={scaled.directory}", runs_dir=tmp_path)
    assert "scaled by" in done.stdout, done.stderr
    rates = [median(row["perf/samples_per_s"] for row in each.rows()[2:]) for each in (real, scaled)]
    assert rates[1] == pytest.approx(rates[0], rel=5 * TOLERANCE)
    note = scaled.summary()["measured/note"]
    assert real.manifest()["name"] in note
    shutil.rmtree(real.directory)
    done = command(f"resume={scaled.directory}", "budget.steps=50")
    assert done.returncode == 0, done.stderr
    assert scaled.summary()["measured/note"] == note
    assert "scaled by" in module("harness.commands.compare", scaled.directory, cwd=tmp_path).stdout


def test_a_doubtful_pipeline_gives_way_to_ties_that_have_room():
    standings = [
        Standing(1.0, 0.5, has_slow_pipeline=True),
        Standing(1.1, 0.5),
        Standing(1.05, 0.05),
        Standing(1.3, 0.5),
    ]
    assert [*preferred(standings, 0.05)] == [1, 0, 2, 3]


@pytest.mark.slow
def test_a_large_plan_prefers_the_tie_that_a_slower_network_hurts_least_and_says_so():
    question = asked((*LLAMA, "hardware.num_workers=128"), 128, None, None)
    assert question.doubts_network and not question.with_gpus(64).doubts_network
    metrics = {f"predicted/memory/{kind}_bytes": 1 for kind in (*KINDS, "free")}
    metrics |= {f"predicted/{name}_frac": 0.0 for name in ("exposed_comm", "bubble", "host")}
    fast = Prediction(Candidate(128, 1, 1, 1, 1, "none", False), metrics | {"predicted/step_s": 1.0}, network_s=0.8)
    safe = Prediction(Candidate(64, 2, 1, 2, 1, "none", False), metrics | {"predicted/step_s": 1.02}, network_s=0.4)
    answer = Answer(question, Found(2, [fast, safe]), 2)
    assert answer.found.fitting == [safe, fast]
    assert "depends on the network: layout 2 is best as it is modelled, and layout 1 if" in " ".join(answer.remarks())
