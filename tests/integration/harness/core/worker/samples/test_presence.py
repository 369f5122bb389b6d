"""Workers that leave and return: `faults.availability`."""

import json
from collections import defaultdict, deque

import numpy as np
import pytest
import torch
from commands import command
from composed import execution, setup
from own_models import by_twinclock
from small_runs import EASY
from sparse_models import Mixed, make_problem

from algorithms.flat import flat_parameters
from algorithms.parts.servers.client import ServerConnection
from algorithms.parts.servers.server import Server
from harness.compare.reading.roles import get_default_role
from harness.compare.reading.settings import schedule, settings
from harness.errors import UserError
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.setups import make_baseline
from harness.runner.program.making import make_program
from harness.state.parameters import load_parameters_
from tests.integration.algorithms.parts.step.test_statistics import PROBLEM as WITH_STATISTICS

SIMULATED = ["hardware=sim_ethernet", "hardware/compute=fixed"]
SQUARES = [*EASY, "problem.dtype=float64", "algorithm.batch_size=5", "algorithm.learning_rate=0.05"]
SMALL = [*SQUARES, *SIMULATED, "hardware.num_workers=3", "budget.epochs=3", "budget.observations=6"]
SERVER = "algorithm=parameter_server"
PERIODIC = "faults/availability=periodic"
LATE_S = 5000  # longer than any timeout
# Worker 2 trains, misses many updates, trains again, and leaves until long after an asynchronous run has ended.
INTERVALS = [(0, 0, 1e5), (1, 0, 1e5), (2, 0, 0.001), (2, 0.007, 0.009), (2, LATE_S, 1e5)]


def write_trace(folder, intervals=INTERVALS):
    """Return the overrides for a trace with these intervals."""
    path = folder / "trace.csv"
    path.write_text("rank,begin_s,end_s\n" + "".join(f"{rank},{begin},{end}\n" for rank, begin, end in intervals))
    return ["faults/availability=trace", f"faults.availability.path={path}"]


def test_a_server_with_absences_equals_a_plain_loop_over_its_order(tmp_path, monkeypatch):
    events = []
    batches = defaultdict(deque)

    def record(cls, name, note):
        method = getattr(cls, name)
        monkeypatch.setattr(cls, name, lambda self, argument: (note(self, argument), method(self, argument))[1])

    record(ServerConnection, "backward", lambda self, batch: batches[self._replica.index].append(batch.clone()))
    record(Server, "apply_push", lambda self, rate: events.append(("push", self._sender)))
    record(Server, "answer", lambda self, ranks: events.extend(("pull", rank) for rank in ranks))
    composed = setup(SERVER, *SMALL, *write_trace(tmp_path))
    done = composed.machine.execute(make_program(composed), lambda samples: None)

    model = composed.problem.build_model(torch.device("cpu"), 0)
    weights = flat_parameters(model).detach().clone()
    pulled = dict.fromkeys(range(3), weights)
    for kind, rank in events:
        if kind == "pull":
            pulled[rank] = weights
            continue
        load_parameters_(model, pulled[rank])
        gradients = torch.autograd.grad(composed.problem.loss(model, batches[rank].popleft()), [*model.parameters()])
        weights = weights - 0.05 * torch.cat([gradient.reshape(-1) for gradient in gradients])
    torch.testing.assert_close(done.observations[-1].parameters, weights, rtol=1e-12, atol=1e-13)  # float64
    assert events.count(("pull", 2)) == events.count(("push", 2)) + 1
    assert done.metrics["async/staleness_max"] <= 3  # without its pull, worker 2 would be some 20 updates behind
    assert done.run_s < 0.03


GROUPS = ["hardware.num_workers=4", "algorithm/inner=all_reduce", "algorithm.inner.num_workers=2"]
ASYNCHRONOUS = {
    "diloco": ["algorithm=async_diloco", "algorithm.period=3"],
    "elastic": ["algorithm=elastic_averaging", "algorithm.period=2"],
    "buckets": [SERVER, "algorithm.push_buckets=2", "algorithm.num_servers=2"],
    "backups": [SERVER, "algorithm.consistency=backup_workers", "algorithm.backups=1"],
    "server-groups": [SERVER, *GROUPS],
    "diloco-groups": ["algorithm=async_diloco", "algorithm.period=3", *GROUPS],
}


@pytest.mark.slow(except_for=["diloco"], all_cases=True)
@pytest.mark.parametrize("case", ASYNCHRONOUS)
def test_asynchronous_algorithms_go_on_with_fresh_weights(tmp_path, case):
    intervals = [*INTERVALS, (3, 0, 1e5)] if "groups" in case else INTERVALS
    done = execution(*SMALL, *ASYNCHRONOUS[case], *write_trace(tmp_path, intervals))
    assert done.failure is None and done.run_s < 0.05
    assert done.observations[-1].samples == 300
    assert done.metrics.get("async/staleness_max", 0) <= 3


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("kind", ["statistics", "sparse"])
def test_a_pull_on_returning_keeps_statistics_and_sparse_rows_right(kind):
    """A single worker is sequential SGD, however often it is absent."""
    problem = WITH_STATISTICS if kind == "statistics" else make_problem(Mixed)
    chosen = [SERVER, *SIMULATED, "algorithm.batch_size=4", "algorithm.num_servers=2"]
    often = [PERIODIC, "faults.availability.period_s=0.003", "faults.availability.share=0.3"]
    expected = by_twinclock(problem, *chosen, workers=1)
    torch.testing.assert_close(by_twinclock(problem, *chosen, *often, workers=1), expected, rtol=0, atol=0)
    if kind == "statistics":
        assert by_twinclock(problem, *chosen, *often, workers=3)["0.num_batches_tracked"] == 15


def test_neighbours_and_evaluations_skip_an_absent_worker(tmp_path):
    intervals = [(0, 0, 1e5), (1, 0, 1e5), (2, 0.004, 0.009)]  # worker 1 asks the two others
    done = execution("algorithm=ad_psgd", *SMALL, *write_trace(tmp_path, intervals))
    times_s = {seen.milestone: seen.time_s for seen in done.observations if seen.member == 0}
    skipped = {seen.milestone: seen.has_died for seen in done.observations if seen.member == 2}
    for number, time_s in times_s.items():
        if not 0.009 < time_s < 0.0105:  # it finishes its last step, and the snapshots of a point are a step apart
            assert skipped[number] == (not 0.004 < time_s < 0.009)
    assert set(skipped.values()) == {True, False} and done.run_s < 0.03
    alone = execution("algorithm=ad_psgd", *SMALL, *write_trace(tmp_path, intervals[:2]))
    assert alone.workers[2].sent_bytes == 0


def test_a_synchronous_algorithm_waits_without_a_timeout_and_keeps_its_weights(tmp_path):
    usual = execution("algorithm=all_reduce", *SMALL)
    done = execution("algorithm=all_reduce", *SMALL, *write_trace(tmp_path))
    assert torch.equal(done.observations[-1].parameters, usual.observations[-1].parameters)
    assert LATE_S < done.run_s < LATE_S + usual.run_s


@pytest.mark.slow(except_for=["all_reduce"], all_cases=True)
@pytest.mark.parametrize("algorithm", ["all_reduce", "parameter_server", "ad_psgd"])
def test_a_time_limit_ends_a_run_whose_workers_are_all_absent(tmp_path, algorithm):
    trace = write_trace(tmp_path, [(rank, 0, 0.002) for rank in range(3)])
    done = execution(f"algorithm={algorithm}", *SMALL, *trace, "budget.seconds=1")
    assert done.failure is None and 1 <= done.run_s < 1.01
    assert not any(seen.has_died for seen in done.observations if seen.milestone == 6)  # the early end
    failure = execution(f"algorithm={algorithm}", *SMALL, *trace).failure
    assert "faults.availability has no worker" in str(failure) and "repeat_s" in str(failure)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(("algorithm", "power"), [("ad_psgd", 1), ("parameter_server", 1), ("all_reduce", 3)])
def test_throughput_falls_to_the_presence_or_to_its_power(tmp_path, algorithm, power):
    """Three workers are present in two of three values of one digit each of the slot's number, so independently."""
    intervals = []
    for slot in range(27):
        ranks = np.flatnonzero(np.array(np.unravel_index(slot, (3, 3, 3))) < 2)
        intervals += [(rank, 2 * slot, 2 * slot + 2) for rank in ranks]
    slow_steps = [f"algorithm={algorithm}", *SMALL, "hardware.compute.seconds_per_sample=0.02", "budget.epochs=100"]
    usual = execution(*slow_steps, "budget.seconds=5.4").observations[-1].samples * 10
    done = execution(*slow_steps, "budget.seconds=54", *write_trace(tmp_path, intervals))
    samples = max(seen.samples for seen in done.observations)
    assert samples / usual == pytest.approx((2 / 3) ** power, abs=0.04)  # a slot has 20 steps, and may gain one


@pytest.mark.parametrize(
    ("chosen", "words"),
    [
        (["algorithm=fedbuff"], "play clients: use algorithm/availability"),
        ([SERVER, "hardware.deaths={1: 0.1}"], "hardware.deaths.*leave out"),
        ([SERVER, "data=streamed"], "use data=partitioned"),
        (["algorithm=ad_psgd", *GROUPS], "use algorithm/inner=none"),
    ],
)
def test_what_cannot_have_absences_is_refused(chosen, words):
    with pytest.raises(UserError, match=f"faults.availability cannot be set.*{words}"):
        setup(*SMALL, *chosen, PERIODIC)


def test_a_trace_must_fit_the_workers(tmp_path):
    with pytest.raises(UserError, match=r"hardware\.num_workers must be above worker 7 .* got 3"):
        setup(SERVER, *SMALL, *write_trace(tmp_path, [(7, 0, 1)]))
    with pytest.raises(UserError, match=r"no interval for worker 1.*add one"):
        setup("algorithm=all_reduce", *SMALL, *write_trace(tmp_path, [(0, 0, 1)]))
    for consistency in ("bounded_staleness", "backup_workers"):
        with pytest.raises(UserError, match=r"no interval for worker 1.*add one"):
            setup(SERVER, f"algorithm.consistency={consistency}", *SMALL, *write_trace(tmp_path, [(0, 0, 1)]))
    with pytest.raises(UserError, match="faults/availability=periodic"):
        setup(SERVER, *SMALL, "faults.availability=periodic")


def test_absences_tell_runs_apart_and_baselines_have_none():
    setups = [setup(SERVER, *SMALL), setup(SERVER, *SMALL, PERIODIC)]
    setups.append(setup(SERVER, *SMALL, PERIODIC, "faults.availability.share=0.5"))
    assert len({run_key(composed) for composed in setups}) == 3
    assert len({run_key(make_baseline(composed)) for composed in setups}) == 1
    periodic = {"_target_": "a.Periodic", "share": 0.5}
    configs = [{}, {"faults": {"availability": None}}, {"faults": {"availability": periodic}}]
    assert schedule(configs[0]) == schedule(configs[1]) != schedule(configs[2])
    assert settings({"config": configs[2]}, "algorithm")["faults.availability.share"] == 0.5
    assert get_default_role("faults.availability.share") == "condition"


def run_and_read(folder, *arguments):
    """Return the summary of the only run in a folder, after a command."""
    outcome = command(*arguments, runs_dir=folder)
    assert outcome.returncode == 0, outcome.stderr
    (file,) = folder.rglob("summary.json")
    return json.loads(file.read_text())


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    ("algorithm", "hardware"),
    [("parameter_server", "cpu"), ("ad_psgd", "cpu"), ("hogwild", "cpu"), ("async_diloco", "sim_ethernet")],
)
def test_an_absence_delays_neither_checkpoints_nor_a_resumed_run(tmp_path, algorithm, hardware):
    trace = write_trace(tmp_path, [(0, 0, 1e5), (1, 0, 0.002), (1, 0.01, 0.015), (1, LATE_S, 1e5)])
    chosen = [f"algorithm={algorithm}", *EASY, f"hardware={hardware}", "hardware.num_workers=2", *trace]
    chosen += ["algorithm.period=3"] if algorithm == "async_diloco" else []
    saving = ["checkpoint.every_epochs=2", "checkpoint.keep=1", "baseline=none", "tracking=files"]
    runs = tmp_path / "runs"
    first = run_and_read(runs, *chosen, *saving, "budget.epochs=7", "budget.observations=4")
    assert first["goodput/checkpoints"] >= 3
    (manifest,) = runs.rglob("manifest.json")
    longer = run_and_read(runs, f"resume={manifest.parent}", "budget.epochs=12")
    assert longer["progress/sample"] == 1200 and longer["time/run_s"] < 60
    assert json.loads(manifest.read_text())["config"]["faults"]["availability"]["path"].endswith("trace.csv")
