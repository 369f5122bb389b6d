"""Data servers: what they send, that it changes no weights, what it costs, and how it ends."""

import io
import time
from dataclasses import replace
from itertools import product

import pytest
import torch
from composed import execution, setup
from rich.console import Console
from run_models import average_snapshots
from small_steps import flat_gradient

from algorithms.flat import flat_parameters
from harness.errors import UserError, WorkerFailed
from harness.problems.batch import Batch, message_bytes, packed, unpacked
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.setups import keep_one_worker, make_baseline
from harness.runner.check import check_setup
from harness.runner.evaluation.snapshots import evaluate_snapshots
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.terminal.progress import Progress
from tests.integration.harness.problems.test_problems import OPTIONS, somewhere
from tests.support.toys import DyingServer, Mean, MeetsAndBeginsAgain

MLP = ["problem=digits_mlp", "problem.dtype=float64", "budget.observations=1", "tracking=none"]
BATCH, SAMPLES, ROW_BYTES = 16, 480, 64 * 8 + 8  # pixels and a class
EPOCHS = f"budget.epochs={SAMPLES / 1438:.6f}"
REQUEST_BYTES = 16
STREAMED, SIM = "data=streamed", "hardware=sim_ethernet"
SYNCHRONOUS = ["all_reduce", "local_sgd", "gossip", "choco_sgd", "stochastic_gradient_push"]
ASYNCHRONOUS = ["elastic_averaging", "ad_psgd", "parameter_server"]


def run(*overrides, algorithm="all_reduce", workers=2, hardware=SIM):
    chosen = [f"algorithm={algorithm}", "algorithm.learning_rate=0.1", f"algorithm.batch_size={BATCH}"]
    done = execution(*MLP, EPOCHS, *chosen, hardware, f"hardware.num_workers={workers}", *overrides)
    assert done.failure is None
    return done


def last_model(done, workers):
    return average_snapshots(done.observations, workers)[0][-1].parameters


def sent_bytes(done):
    return sum(worker.sent_bytes for worker in done.workers)


@pytest.mark.parametrize("name", OPTIONS)
def test_streamed_rows_give_the_same_loss_as_local_ones(name):
    p, model, _ = somewhere(name)
    samples = torch.tensor([3, 1, 4, 15, 9, 2], dtype=torch.int32)
    message = packed(p.gather(samples))
    layout = p.layout(samples)
    assert len(message) == message_bytes(layout)
    batch = Batch(p, unpacked(message.clone(), layout), len(samples))
    for mine, other in zip(batch.rows, p.gather(samples), strict=True):
        assert mine.dtype == other.dtype and torch.equal(mine, other)
    assert torch.equal(p.loss(model, batch), p.loss(model, samples))
    for part, numbers in zip(batch.tensor_split(4), samples.tensor_split(4), strict=True):
        assert len(part) == len(numbers)
        assert torch.equal(p.loss(model, part), p.loss(model, numbers))
    p.loss(model, batch).backward()
    assert flat_gradient(model).abs().sum() > 0 and flat_parameters(model).grad is None


@pytest.mark.slow(except_for=["3-all_reduce"])
@pytest.mark.parametrize(("workers", "algorithm"), [*product([1, 3], SYNCHRONOUS)])
def test_streaming_does_not_change_synchronous_weights(algorithm, workers):
    streamed, at_hand = (
        last_model(run(data, algorithm=algorithm, workers=workers), workers) for data in (STREAMED, "data=partitioned")
    )
    assert torch.equal(streamed, at_hand)


@pytest.mark.slow(except_for=["0-2", "1-5", "3-1"])
@pytest.mark.parametrize(("prefetch", "servers"), [*product([0, 1, 3], [1, 2, 5])])
def test_neither_servers_nor_prefetching_change_weights(servers, prefetch):
    chosen = [f"data.num_servers={servers}", f"data.prefetch={prefetch}"]
    streamed = last_model(run(STREAMED, *chosen, workers=3), 3)
    assert torch.equal(streamed, last_model(run("data=partitioned", workers=3), 3))


@pytest.mark.slow(except_for=["all_reduce"])
@pytest.mark.parametrize("algorithm", ["all_reduce", "gossip"])
def test_streaming_does_not_change_real_weights(algorithm):
    streamed, at_hand = (
        run(data, algorithm=algorithm, hardware="hardware=cpu") for data in (STREAMED, "data=partitioned")
    )
    torch.testing.assert_close(last_model(streamed, 2), last_model(at_hand, 2), rtol=1e-12, atol=1e-13)
    assert len(streamed.workers) == 3
    assert sent_bytes(streamed) - sent_bytes(at_hand) == in_messages(2, prefetch=2)


def in_messages(workers, prefetch):
    """Bytes of rows, of requests, and of a goodbye for every credit."""
    requests = SAMPLES // BATCH + workers * max(prefetch, 1)
    return SAMPLES * ROW_BYTES + requests * REQUEST_BYTES


@pytest.mark.parametrize(("workers", "servers", "prefetch"), [(1, 1, 0), (3, 2, 1), (2, 1, 4)])
def test_streamed_bytes_equal_the_rows_plus_the_requests(workers, servers, prefetch):
    streamed = run(STREAMED, f"data.num_servers={servers}", f"data.prefetch={prefetch}", workers=workers)
    assert sent_bytes(streamed) - sent_bytes(run("data=partitioned", workers=workers)) == in_messages(workers, prefetch)


@pytest.mark.slow(except_for=["elastic_averaging"])
@pytest.mark.parametrize("algorithm", ASYNCHRONOUS)
def test_asynchronous_algorithms_spend_the_budget_and_learn(algorithm):
    composed = setup(*MLP, f"algorithm={algorithm}", "algorithm.learning_rate=0.5", "budget.epochs=1.5", STREAMED, SIM,
                     "hardware.num_workers=3", "data.num_servers=2")  # fmt: skip
    done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert done.failure is None
    assert done.observations[-1].samples == make_program(composed).budget_samples
    (loss,) = evaluate_snapshots(composed.problem, 0, average_snapshots(done.observations, 3)[0][-1:])
    assert loss["train/loss"] < 0.8 * 2.3  # ln 10 is that of a guess


def test_the_algorithms_servers_have_lower_ranks_than_the_data_servers():
    chosen = ["algorithm.consistency=synchronous", "algorithm.num_servers=2"]
    streamed, at_hand = (run(*chosen, data, algorithm="parameter_server") for data in (STREAMED, "data=partitioned"))
    assert torch.equal(last_model(streamed, 2), last_model(at_hand, 2))
    others = [worker.sent_bytes for worker in streamed.workers][2:]
    assert others == [*[worker.sent_bytes for worker in at_hand.workers][2:], SAMPLES * ROW_BYTES]


def test_a_real_asynchronous_run_is_replayed_in_virtual_time():
    chosen = [*MLP, EPOCHS, "algorithm=parameter_server", "algorithm.learning_rate=0.1", "hardware.num_workers=2"]
    chosen += [f"algorithm.batch_size={BATCH}", STREAMED]
    real = execution(*chosen, "hardware=cpu")
    program = setup(*chosen, SIM)
    repeated = program.machine.execute(replace(make_program(program), replay=real.interleavings), lambda samples: None)
    assert real.failure is repeated.failure is None
    mine, other = (done.observations[-1].parameters for done in (repeated, real))
    torch.testing.assert_close(mine, other, rtol=1e-12, atol=1e-13)


LATENCY_S, BYTES_PER_S = 50e-6, 1.25e9 * 0.941  # of sim_ethernet, and gloo's efficiency
TRIP_S = 4 * LATENCY_S + (REQUEST_BYTES + BATCH * ROW_BYTES) / BYTES_PER_S
COMPUTE_S = 16e-6  # of a batch
FIXED = ["hardware/compute=fixed", f"hardware.compute.seconds_per_sample={COMPUTE_S / BATCH}"]


@pytest.mark.slow(except_for=["2-0.00010354346439957493"])
@pytest.mark.parametrize(
    ("prefetch", "step_s"),
    [
        (0, TRIP_S + COMPUTE_S),  # one after the other
        (1, TRIP_S),  # computing is hidden
        (2, TRIP_S / 2),  # two trips are under way together
        (4, TRIP_S / 4),
        (16, COMPUTE_S),  # communication is hidden
    ],
)
def test_prefetching_hides_the_latency_to_the_server(prefetch, step_s):
    done = run(STREAMED, f"data.prefetch={prefetch}", *FIXED, "budget.epochs=1", algorithm="sgd", workers=1)
    steps, ends_s = 1438 / BATCH, 2 * TRIP_S + prefetch * COMPUTE_S  # the first trip, the last batches and goodbye
    assert steps * step_s <= done.run_s <= steps * step_s + ends_s
    (worker, server) = done.workers
    assert worker.compute_s == pytest.approx(1438 * COMPUTE_S / BATCH)
    assert worker.idle_s + worker.comm_s == pytest.approx(worker.finish_s - worker.compute_s, rel=0.05)
    assert server.compute_s == 0


def test_on_a_slow_network_workers_wait_for_rows():
    """Where bandwidth is what lacks, rows take as long as they take, however many have been asked for."""
    slow = ["hardware.network.bandwidth_bytes_per_s=1e7", "hardware.network.latency_s=1e-6", *FIXED]
    rows_s = SAMPLES * ROW_BYTES / (1e7 * 0.941)
    for prefetch in (1, 4):
        done = run(STREAMED, f"data.prefetch={prefetch}", *slow, algorithm="sgd", workers=1)
        assert done.run_s == pytest.approx(rows_s, rel=0.2)
        assert done.workers[0].comm_s + done.workers[0].idle_s > 0.9 * rows_s


def test_a_second_server_halves_the_transfer_time():
    """Two workers that never average, and slow ports: with one server both fetch through its one."""
    slow = ["hardware.network.bandwidth_bytes_per_s=1e6", "algorithm.period=100", *FIXED]
    one, two = (
        run(STREAMED, f"data.num_servers={servers}", *slow, algorithm="local_sgd", workers=2) for servers in (1, 2)
    )
    assert two.run_s == pytest.approx(one.run_s / 2, rel=0.01)


def test_a_streamed_batch_can_be_split():
    chosen = ["algorithm.accumulate=3", "problem=logistic_regression", "problem.synthetic_samples=600", *MLP[1:]]
    chosen += ["problem.synthetic_features=50", "problem.synthetic_nonzeros_per_sample=5", "budget.epochs=1"]
    streamed, at_hand = (last_model(run(data, *chosen), 2) for data in (STREAMED, "data=partitioned"))
    assert torch.equal(streamed, at_hand)


@pytest.mark.parametrize("hardware", ["cpu", "sim_ethernet"])
def test_barriers_exclude_servers_and_unused_prefetches_are_dropped(hardware):
    chosen = ["algorithm=parameter_server", STREAMED, f"hardware={hardware}", "hardware.num_workers=2"]
    composed = setup("problem=least_squares", "problem.samples=100", "tracking=none", "budget.epochs=1", *chosen)
    composed = replace(composed, algorithm=MeetsAndBeginsAgain(0.1, 5))
    done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert done.failure is None and len(done.workers) == 3
    sizes = done.observations[-1].parameters - composed.problem.build_model(torch.device("cpu"), 0).weight.flatten()
    assert (sizes == 50).all()  # 7 batches of 7, and what was left of a half


def test_ranks_are_named_by_their_role():
    chosen = ["algorithm=parameter_server", "algorithm.num_servers=2", STREAMED, SIM, "hardware.num_workers=1"]
    program = make_program(setup(*MLP, *chosen))
    names = ["worker 0", "server 0 (rank 1)", "server 1 (rank 2)", "data server 0 (rank 3)"]
    assert [program.name_of(rank, 4) for rank in range(4)] == names
    assert program.name_of(0, 4, worker="rank") == "rank 0"


def test_a_dead_data_server_ends_a_simulated_run():
    done = execution(
        *MLP, "algorithm=all_reduce", STREAMED, SIM, "hardware.num_workers=2", "hardware.deaths={2: 0.001}"
    )
    assert isinstance(done.failure, WorkerFailed) and "data server 0 (rank 2)" in str(done.failure)


def test_a_dead_data_server_ends_a_real_run():
    composed = setup(*MLP, "algorithm=all_reduce", STREAMED, "hardware=cpu", "hardware.num_workers=2")
    composed = replace(composed, problem=DyingServer("float64", 0.1, 1, 0.1, 0.0))
    assert composed.problem.loss_terms  # as the check before a run does, or workers would gather for the dry runs
    begin_s = time.perf_counter()
    done = composed.machine.execute(make_program(composed), lambda samples: None)
    assert str(done.failure).startswith("data server 0 (rank 2) (pid ") and "SIGKILL" in str(done.failure)
    assert time.perf_counter() - begin_s < composed.hardware.timeout_s


def test_servers_are_in_the_summary():
    composed = setup(*MLP, EPOCHS, "algorithm=parameter_server", STREAMED, SIM, "hardware.num_workers=2",
                     "data.num_servers=2")  # fmt: skip
    progress = Progress(Console(file=io.StringIO()))
    summary = execute_setup(composed, describe_run(composed, {}, None), "run", progress).summary
    assert (summary["run/num_workers"], summary["run/num_servers"]) == (2, 3)


@pytest.mark.parametrize(
    ("overrides", "words"),
    [
        (
            ["algorithm=hogwild", "hardware=sim_numa2"],
            "algorithm=hogwild",
        ),
        (
            ["algorithm=sgd", "algorithm.batch_size=1", "problem=least_squares", SIM],
            "runs a native kernel on local rows",
        ),
        (
            ["algorithm=all_reduce", "hardware=gpus", "hardware.num_workers=2"],
            "hardware=gpus",
        ),
        (["algorithm=all_reduce", SIM, "data.num_servers=0"], "data.num_servers"),
        (["algorithm=all_reduce", SIM, "data.prefetch=-1"], "data.prefetch"),
        (["algorithm=all_reduce", SIM, "data.order=permuted"], "data.order.*'permuted'"),
    ],
)
def test_unsupported_streaming_is_refused_in_one_sentence(overrides, words):
    with pytest.raises(UserError, match=words):
        setup(*MLP, STREAMED, *overrides)


@pytest.mark.linux("hardware.simd")
def test_rows_are_streamed_to_processes_with_any_simd_setting():
    composed = setup(
        *MLP, "algorithm=all_reduce", STREAMED, "hardware=cpu", "hardware.num_workers=2", "hardware.simd=default"
    )
    assert not composed.hardware.runs_kernels and composed.num_servers == 1


def test_a_problem_without_gather_is_refused():
    composed = replace(setup(*MLP, "algorithm=all_reduce", STREAMED, SIM), problem=Mean("float64", 0.1, 1, 0.1, 0.0))
    with pytest.raises(UserError, match="`gather`"):
        check_setup(composed)


def test_the_baseline_uses_local_data():
    streamed, at_hand = (setup(*MLP, "algorithm=all_reduce", data, SIM) for data in (STREAMED, "data=partitioned"))
    assert run_key(make_baseline(streamed)) == run_key(make_baseline(at_hand))
    ids = [describe_run(each, {}, None) for each in (streamed, at_hand)]
    assert ids[0].problem_id == ids[1].problem_id and ids[0].pair_id != ids[1].pair_id
    assert keep_one_worker(streamed).data == streamed.data


def test_servers_take_cores_from_workers_on_a_full_machine():
    offered, left = (
        setup(*MLP, "algorithm=all_reduce", "hardware=cpu", "hardware.num_workers=null", *data)
        for data in ([], [STREAMED])
    )
    assert left.num_workers == max(1, offered.num_workers - 1)
    assert left.machine.workers_offered == left.num_workers + 1
