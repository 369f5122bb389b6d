"""What must hold for every draw. To add a rule, add a function `check_...(case)`; they run in the order of this file.

`Case` (running.py) has the runs: `first` and its `twin`. A further run is `case.run_variant(...)`.
"""

import re
from pathlib import Path

import pytest
import torch
from omegaconf import OmegaConf
from safetensors.torch import load_file
from taped_runs import read_results

from harness.commands.tune.arguments import parsed
from harness.commands.tune.cases import rows_of
from harness.problems.base import Problem
from harness.records.accuracy import TWIN
from harness.settings.build import build
from harness.settings.invocation import restored
from harness.target import BLEW_UP
from tests.combinations.drawing import DEATH, KERNELS
from tests.combinations.options import Settings, find_class
from tests.combinations.running import Case
from tests.combinations.runs import Run

# The relative error of a mean of about 50 losses that is summed in another order: some roundings of the dtype.
TOLERANCES = {"float64": 1e-12, "float32": 1e-5, "bfloat16": 2e-2}
SYMMETRIC = ("all_reduce", "ddp", "diloco", "fsdp", "fsdp_plain", "local_sgd", "zero1")  # all ranks do the same work
OF_THE_HOST = ("run/id", "run/name", "time/wall_s", "sim/events_per_s", "sim/slowdown")  # these differ in any two runs
COMPARISONS = ("speedup/", "stat/efficiency")
DEAR = 0.12  # the fraction of the draws that get a further run for one rule
CPU = torch.device("cpu")


def check_refusals_are_sentences_whose_fix_works(case: Case) -> None:
    assert case.first.folder is not None, f"no fix has led to a run: {[each.error for each in case.refusals]}"
    for refusal in case.refusals:
        assert refusal.status == 1, refusal.output
        assert refusal.output == f"error: {refusal.error}\n", refusal.output
        assert "\n" not in refusal.error, refusal.output
    sentences = [each.error for each in case.refusals]
    assert len(set(sentences)) == len(sentences), f"a refusal has come back after its fix: {sentences}"


def check_runs_end(case: Case) -> None:
    _assert_has_ended(case.first)
    if case.trains and not _has_nothing_to_resume(case.twin):
        _assert_has_ended(case.twin)


def check_living_workers_finish(case: Case) -> None:
    if case.trains and case.draw.trouble == DEATH and case.twin.has_finished:
        assert len(case.twin.summary["run/deaths"]) == 1, case.twin.arguments


def check_saved_model_gives_reported_loss(case: Case) -> None:
    for run in _list_finished(case):
        assert run.folder is not None
        members = run.summary.get("ensemble/members", 1)
        files = ["model.safetensors", *(f"model-{number}.safetensors" for number in range(1, members))]
        assert all((run.folder / name).exists() for name in files), f"{run.folder} lacks one of {files}"
        loss = sum(_compute_loss(run, run.folder / name) for name in files) / members
        reported = run.summary.get("ensemble/member_train_loss", run.summary["train/loss"])
        assert loss == pytest.approx(reported, rel=TOLERANCES[run.config["problem"]["dtype"]]), run.arguments


def check_twin_has_same_weights(case: Case) -> None:
    """Weights depend neither on the clock, the network and evaluations, nor on checkpoints, faults and resumes."""
    if _is_deterministic(case) and not _has_nothing_to_resume(case.twin):
        assert case.twin.has_finished, case.twin.output
        if case.draw.settings.get("budget.until_target") and case.first.summary.get("stat/epochs_to_target") == 0:
            return  # the initial model meets the target, so the run ends with whichever evaluation comes first
        for file in case.first.folder.glob("model*.safetensors"):
            torch.testing.assert_close(load_file(case.twin.folder / file.name), load_file(file), rtol=0, atol=0)


def check_federated_run_ends_with_whole_round(case: Case) -> None:
    """The same number of rounds, given as `budget.rounds`, has the same samples."""
    if case.draw.settings["algorithm"] != "federated" or not (_is_deterministic(case) and case.first.has_finished):
        return
    changes: Settings = dict.fromkeys(("budget.epochs", "budget.steps", "budget.tokens", "budget.until_target"))
    by_rounds = case.run_variant(changes | {"budget.rounds": case.first.summary["progress/update"]})
    if not by_rounds.has_diverged:
        for key in ("progress/update", "progress/sample"):
            assert by_rounds.summary[key] == case.first.summary[key], by_rounds.arguments


def check_slower_network_is_never_faster(case: Case) -> None:
    """Evaluations and checkpoints move times too. So if the twin is faster, a run without these changes decides."""
    if not (case.trains and case.is_simulated and case.is_retimed and case.twin.has_finished):
        return
    least_s = _find_time_per_sample(case.first) * (1 - 1e-9)  # virtual times are sums of floats
    if _find_time_per_sample(case.twin) < least_s:
        assert _find_time_per_sample(case.run_variant(case.choose_other_times())) >= least_s


def check_no_result_arrives_before_its_messages(case: Case) -> None:
    """A model that several workers have trained needs a message. Without compression, a shard at least is sent."""
    if not _has_virtual_time_to_target(case) or case.timed.summary["run/num_workers"] == 1:
        return
    config = case.timed.config
    algorithm = find_class("algorithm", case.draw.settings["algorithm"])
    if algorithm.needs_shared_memory or algorithm.compared_with != "sgd":
        return
    if "faults/availability" in case.draw.settings and algorithm.synchronous is not True:
        return  # one worker may reach the target while all others are absent
    network = config["hardware"]["network"]
    least_s = min(value for key, value in network.items() if key.endswith("latency_s"))
    if case.draw.settings["algorithm"] in SYMMETRIC and "algorithm/compression" not in case.draw.settings:
        model_bytes = sum(each.nbytes for each in _build_problem(case.timed).build_model(CPU, seed=0).parameters())
        rate = max(value for key, value in network.items() if key.endswith("bandwidth_bytes_per_s"))
        least_s += model_bytes / case.timed.summary["run/num_workers"] / rate
    assert case.timed.summary["target/time_s"] >= least_s


def check_times_depend_on_nothing_irrelevant(case: Case) -> None:
    """The budget, the number of evaluations and which rank is slow move neither the time nor the epochs to a target."""
    if not _has_virtual_time_to_target(case):
        return
    settings = case.draw.settings
    summary = case.timed.summary
    changes: Settings = {"budget.observations": 7}
    is_planned = find_class("algorithm", settings["algorithm"]).plans_by_budget
    is_constant = case.timed.config["algorithm"].get("schedule", {}).get("_target_", "Constant").endswith("Constant")
    is_early = summary["stat/steps_to_target"] < summary["progress/update"] - summary["run/num_workers"]
    if settings["algorithm"] == "ensemble":  # a quick worker's members may use up their shares long before the run ends
        is_early = False
    if is_constant and is_early and not is_planned:  # the last batches of a budget are cut short
        changes |= {key: 2 * settings[key] for key in ("budget.epochs", "budget.steps") if key in settings}
    are_alike = settings["algorithm"] in SYMMETRIC and "faults/availability" not in settings
    if are_alike and "hardware.stragglers" in settings and is_early:
        ((rank, factor),) = case.timed.config["hardware"]["stragglers"].items()
        changes["hardware.stragglers"] = f"{{{summary['run/num_workers'] - 1 - int(rank)}:{factor}}}"
    other = case.run_timed(changes)
    if not other.has_diverged:
        for key in ("target/time_s", "stat/epochs_to_target"):
            assert other.summary[key] == pytest.approx(summary[key], rel=0.03), changes


def check_speedup_is_throughput_times_efficiency(case: Case) -> None:
    for summary in (run.summary for run in _list_finished(case) if "speedup/time_to_target" in run.summary):
        product = summary["speedup/throughput"] * summary["stat/efficiency_ratio"]
        assert summary["speedup/time_to_target"] == pytest.approx(product, rel=1e-9)  # an identity of floats


def check_rows_count_the_bytes_so_far(case: Case) -> None:
    """Rows count no more than the whole run, and a synchronous twin has sent as much after the same steps."""
    runs = _list_finished(case)
    for run in runs:
        sent_bytes = [row.get("progress/sent_bytes", 0) for row in run.rows]
        assert min(sent_bytes) == 0 and max(sent_bytes) <= run.summary.get("comm/bytes_total", 0), run.arguments
    is_synchronous = len(runs) == 2 and _is_deterministic(case) and case.draw.settings["algorithm"] in SYMMETRIC
    if is_synchronous and case.draw.settings.get("data") != "streamed":  # prefetching begins anew at a checkpoint
        first_bytes = {row["progress/sample"]: row.get("progress/sent_bytes", 0) for row in case.first.rows}
        for row in case.twin.rows:
            if row["progress/sample"] in first_bytes:
                assert row.get("progress/sent_bytes", 0) == first_bytes[row["progress/sample"]], case.twin.arguments


def check_workers_and_servers_have_whole_shares(case: Case) -> None:
    for run in _list_finished(case):
        totals = []
        for prefix in ("perf/", "perf/server_", "perf/data_server_"):
            keys = [f"{prefix}{name}_frac" for name in ("compute", "comm", "idle", "data", "other")]
            if keys[0] in run.summary:
                totals.append(sum(run.summary.get(key, 0.0) for key in keys))
        assert totals == pytest.approx([1.0] * len(totals)), run.arguments
        assert not totals or (len(totals) > 1) == ("run/num_servers" in run.summary), run.arguments


def check_job_of_sweep_equals_run_alone(case: Case) -> None:
    """Other jobs change neither the settings of a job, nor its losses and virtual times."""
    if not (case.is_simulated and case.first.has_finished and case.draw.dice.happens("company", DEAR)):
        return
    job = case.run_as_job()
    assert job.config == case.first.config
    for of_job, alone in zip([job.summary, *job.rows], [case.first.summary, *case.first.rows], strict=True):
        assert _keep_results(of_job) == _keep_results(alone)


def check_played_job_equals_true_run(case: Case) -> None:
    """A job that times the training of another network has the results of its own training, bit for bit."""
    if case.trains and case.is_simulated and case.draw.dice.happens("tape", 0.5):
        played = case.run_from_tape()
        if played is not None:
            assert read_results(played.folder) == read_results(case.timed.folder)


def check_run_that_blew_up_has_no_speedup(case: Case) -> None:
    """Few draws blow up by themselves, so some get a far too high learning rate."""
    if case.trains and case.is_simulated and case.draw.dice.happens("blows up", DEAR):
        rate = 300 * case.first.config["algorithm"]["learning_rate"]
        case.run_variant({"algorithm.learning_rate": f"{rate:.3e}", "baseline": "auto"})
    for run in (each for each in case.runs if each.has_diverged or _has_tenfold_loss(each)):
        assert not [key for key in run.summary if key.startswith("speedup/") or "efficiency" in key], run.arguments


def check_steps_of_baseline_have_efficiency_one(case: Case) -> None:
    """All-reduce on one worker takes its baseline's steps, unless the data come in another order."""
    if not (case.trains and case.is_simulated and case.draw.dice.happens("baseline's steps", DEAR)):
        return
    changes: Settings = {"algorithm": "all_reduce", "hardware.num_workers": 1, "hardware.stragglers": None}
    if case.draw.settings["problem"] in KERNELS:  # the baseline is a kernel, which is evaluated only between chunks
        changes |= {"algorithm.batch_size": 1, "algorithm.learning_rate": 0.02}
    run = case.run_variant(changes | case.choose_target() | {"baseline": "auto"})
    efficiency = run.summary.get("stat/efficiency_ratio", run.summary.get("stat/efficiency_at_common_value"))
    if efficiency is None:
        return
    tolerance = TOLERANCES[run.config["problem"]["dtype"]]
    if case.read_baseline(run)["train/loss"] == pytest.approx(run.summary["train/loss"], rel=tolerance):
        assert efficiency == pytest.approx(1, rel=0.02), run.arguments  # a crossing is located to target.resolution


def check_printed_commands_run(case: Case) -> None:
    """Run each printed `twinclock run`. A tuning takes minutes, so it only gets the checks before its first trial."""
    for run in _list_finished(case):
        for arguments in run.find_commands("run"):
            if run.summary["time/clock"] != "virtual" and f"hardware={TWIN}" not in arguments:
                continue  # the advice after a real run depends on its timing
            again = case.run_quickly([*arguments, "baseline=none"])
            if not again.has_given_up:
                _assert_has_ended(again)
        for arguments in run.find_commands("tune"):
            case.script.append(run.summary["speedup/tune_command"])
            with restored():
                _, refused = rows_of(parsed(arguments).settings, [], None)
            assert not refused


def check_no_baseline_fails(case: Case) -> None:
    """A run only notes that its baseline has failed, and goes on. This rule comes last, so that it sees all runs."""
    for run in case.runs:
        assert not re.search("ended with an error|the algorithm refuses it", run.output), run.output
    if case.trains and BLEW_UP not in case.first.summary and not case.first.baseline_limits:
        assert "speedup/throughput" in case.first.summary, case.first.output


def _keep_results(values: Settings) -> Settings:
    """Return a summary or a row without its comparisons, since a sweep gives its jobs one baseline."""
    return {key: value for key, value in values.items() if not key.startswith((*OF_THE_HOST, *COMPARISONS))}


def _has_virtual_time_to_target(case: Case) -> bool:
    return (
        case.trains and case.is_simulated and case.timed.has_finished and bool(case.timed.summary.get("target/time_s"))
    )


def _has_tenfold_loss(run: Run) -> bool:
    """Return whether a run has ended with at least ten times its initial loss, and without holding a target."""
    if "train/loss" not in run.summary or run.summary.get("target/time_s"):
        return False
    return run.summary["train/loss"] > 10 * run.rows[0]["train/loss"] > 0


def _build_problem(run: Run) -> Problem:
    return build(OmegaConf.create(run.config["problem"]), "problem")


def _list_finished(case: Case) -> list[Run]:
    return [run for run in (case.first, case.twin) if run.has_finished] if case.trains else []


def _assert_has_ended(run: Run) -> None:
    assert run.has_finished or run.has_diverged, run.output
    assert "Traceback" not in run.output, run.output


def _has_nothing_to_resume(run: Run) -> bool:
    """Return whether a run gave up at a fault before it had a checkpoint."""
    return run.has_given_up and not (run.folder / "checkpoints/latest.json").exists()


def _is_deterministic(case: Case) -> bool:
    """Return whether docs/guides/checkpoints.md promises the first run's weights for the twin, bit for bit."""
    if not case.trains:
        return False
    settings = case.draw.settings
    algorithm = settings["algorithm"]
    if "budget.seconds" in settings:
        return False
    if not case.is_simulated and settings.get("budget.until_target"):  # a real run notices its target at a pause
        return False
    if not case.is_simulated and case.is_retimed and settings["hardware.num_workers"] > 2:
        return False  # gloo and the simulator add in different orders, which gives the same bits only for two terms
    if algorithm == "pipedream":  # it drains its pipeline before each checkpoint
        return case.draw.trouble == "none"
    if algorithm in ("federated", "ensemble"):
        return "algorithm/availability" not in settings
    if algorithm == "parameter_server":
        return settings.get("algorithm.consistency") == "synchronous"
    return find_class("algorithm", algorithm).synchronous


def _find_time_per_sample(run: Run) -> float:
    """Return the run time per sample, without the time of saving and loading checkpoints."""
    return run.summary.get("goodput/productive_s", run.summary["time/run_s"]) / run.summary["progress/sample"]


@torch.no_grad()
def _compute_loss(run: Run, file: Path) -> float:
    """Return the loss of a weights file on all training samples, with none of the code that loads or evaluates."""
    problem = _build_problem(run)
    model = problem.build_model(CPU, seed=12345)
    model.load_state_dict(load_file(file))
    return float(problem.loss(model.eval(), torch.arange(problem.num_samples)))


RULES = [rule for name, rule in list(globals().items()) if name.startswith("check_")]
