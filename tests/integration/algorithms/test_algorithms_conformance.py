"""What holds for every algorithm and every hardware in conf/: a new YAML file is tested the moment it exists."""

from itertools import product

import pytest
import torch
from composed import options, setup
from run_models import average_snapshots
from small_runs import ALIKE, COMMON, NATIVE, SENDING, UNTRAINED, briefly, run, settings
from watching import Watching

from harness.runner.evaluation.snapshots import evaluate_snapshots
from harness.runner.program.making import make_program

DISTINCT = ("cpu", "sim_numa2", "sim_ethernet", "sim_dgx")  # other hardware differs from these in numbers alone


def usual(algorithm):
    """For real and in virtual time: all who need shared memory where there is that."""
    return ("cpu", "sim_numa2" if algorithm in NATIVE else "sim_ethernet")


def pair(algorithm, hardware):
    """All-reduce on all hardware, others on two kinds; the rest when asked for."""
    asked_for = algorithm != "all_reduce" and hardware not in usual(algorithm)
    needs = {"gpus": pytest.mark.gpu, "netns4": pytest.mark.netns}
    marks = needs.get(hardware) or (pytest.mark.slow if asked_for else ())
    return pytest.param(algorithm, hardware, marks=marks)


TRAINING = sorted({*options("algorithm")} - {*UNTRAINED})
PAIRS = [  # each algorithm on each kind of hardware, and each hardware with a collective, a server and a shared model
    pair(algorithm, hardware)
    for algorithm, hardware in product(TRAINING, options("hardware"))
    if hardware in (*DISTINCT, "gpus", "torchrun") or algorithm in ("all_reduce", "parameter_server", "hogwild")
]
PAIRS = [each for each in PAIRS if each.values[1] != "netns4" or each.values[0] == "all_reduce"]  # else it is as cpu is


def losses(composed, execution):
    observations, _ = average_snapshots(execution.observations, composed.num_workers)
    return [values["train/loss"] for values in evaluate_snapshots(composed.problem, 0, observations)]


def crowd(algorithm, hardware, workers, marks=()):
    """Three workers for real, four simulated and two on other hardware; the others only when asked for."""
    many = dict(zip(usual(algorithm), (3, 4), strict=True))
    repeats = algorithm in ALIKE and hardware != "cpu"  # test_algorithms_capabilities.py simulates these
    asked_for = [] if workers == many.get(hardware, 2) and not repeats else [pytest.mark.slow]
    return pytest.param(algorithm, hardware, workers, marks=[*marks, *asked_for])


SEVERAL = [crowd(*each.values, 2, each.marks) for each in PAIRS]
SEVERAL += [crowd(*each.values, workers) for each in PAIRS if each.values[1] in DISTINCT for workers in (3, 4)]


def more(algorithm, workers):
    """Of 100 messages a worker sends a fourth, and the centre of elastic averaging, or a late worker, is far behind."""
    epochs = {"elastic_averaging": 20, "ad_psgd": 60}.get(algorithm)
    return [f"budget.epochs={epochs}"] if epochs and workers > 2 else []


def assert_samples_and_time_add_up(composed, program, execution):
    assert [o.samples for o in execution.observations] == sorted(o.samples for o in execution.observations)
    assert execution.observations[-1].samples >= program.budget_samples
    assert len(execution.workers) == composed.num_workers + composed.algorithm.servers()
    for worker in execution.workers:
        assert 0 < worker.finish_s <= execution.run_s
        spent_s = worker.compute_s + worker.comm_s + worker.idle_s
        assert 0 <= spent_s <= execution.run_s * (1 + 1e-9)


@pytest.mark.slow(
    except_for=[
        "all_reduce-sim_epyc-2",
        "all_reduce-sim_gpu_ethernet-2",
        "hogwild-cpu-3",
        "local_sgd-sim_ethernet-4",
        "sgd-sim_numa2-4",
        "sgld-sim_numa2-4",
    ]
)
@pytest.mark.parametrize(("algorithm", "hardware", "workers"), SEVERAL)
def test_several_workers_solve_a_convex_problem(algorithm, hardware, workers):
    composed, program, execution = run(algorithm, hardware, workers, *more(algorithm, workers))
    assert_samples_and_time_add_up(composed, program, execution)
    found, target = losses(composed, execution), composed.problem.target_loss
    if hardware.startswith("sim_") or composed.algorithm.synchronous:
        assert found[-1] < (1.1 if algorithm == "sgld" else 1.0) * target  # sgld adds noise to every step
    else:  # timing decides the order of updates, and a worker that lost its core may add a very stale one at the end
        initial = composed.problem.evaluate(composed.problem.build_model(torch.device("cpu"), 0))["train/loss"]
        assert min(found) - target < 0.02 * (initial - target)


DIFFERENCES = {"elastic_averaging": [], "stochastic_gradient_push": ["algorithm/mixing=exponential"]}


@pytest.mark.slow(except_for=["qsgd-elastic_averaging", "top_k-stochastic_gradient_push"])
@pytest.mark.parametrize(
    ("compression", "algorithm"),
    [*product(["half", "qsgd", "sign", "top_k"], DIFFERENCES)],
)
def test_algorithms_with_compressed_differences_solve_a_convex_problem(algorithm, compression):
    chosen = [*more(algorithm, 4), f"algorithm/compression={compression}", *DIFFERENCES[algorithm]]
    composed, _, execution = run(algorithm, "sim_ethernet", 4, *chosen)
    assert losses(composed, execution)[-1] < composed.problem.target_loss


SIMULATED_ALONE = [("all_reduce", "sim_ethernet"), ("all_reduce", "sim_dgx"), ("hogwild", "sim_numa2")]


def alone(algorithm, hardware, marks):
    """One worker sends nothing, so one hardware does for most algorithms: the real one, which is the fastest."""
    asked_for = [] if hardware == "cpu" or (algorithm, hardware) in SIMULATED_ALONE else [pytest.mark.slow]
    return pytest.param(algorithm, hardware, marks=[*marks, *asked_for])


@pytest.mark.slow(except_for=["coordinate_descent-cpu", "fsdp-cpu", "hogwild-cpu", "parallel_3d-cpu"])
@pytest.mark.parametrize(
    ("algorithm", "hardware"), [alone(*each.values, each.marks) for each in PAIRS if each.values[0] != "sgd"]
)
def test_one_worker_equals_sequential(algorithm, hardware):
    """SGD on the same hardware, or the same method on the other clock."""
    chosen = ["budget.rounds=1"] if algorithm in ("federated", "fedbuff") else [briefly(algorithm)]
    if (algorithm, hardware) == ("sgld", "gpus"):
        chosen += ["algorithm.batch_size=2"]  # so that the CPU uses autograd too: its native kernel draws other noise
    composed, program, execution = run(algorithm, hardware, 1, *chosen)
    other = usual(algorithm)[hardware == "cpu"]
    sgd = composed.algorithm.is_sgd
    _, _, sequential = run("sgd", hardware, 1, *chosen, like=algorithm) if sgd else run(algorithm, other, 1, *chosen)
    mine, reference = execution.observations[-1], sequential.observations[-1]
    assert mine.samples == reference.samples == program.budget_samples
    # float64: a kernel and autograd sum in different orders; where torch computes both, a mean of one model rounds
    rtol, atol = (1e-9, 1e-12) if algorithm in NATIVE else (1e-12, 1e-14)
    torch.testing.assert_close(mine.parameters, reference.parameters, rtol=rtol, atol=atol)


@pytest.mark.slow(except_for=["local_sgd"])
@pytest.mark.parametrize(
    "algorithm", [pytest.param(each, marks=pytest.mark.slow if each in ALIKE else ()) for each in SENDING]
)
def test_worker_processes_import_nothing_while_the_run_is_timed(algorithm):
    """As torch's optimisers would, at their first step, for a second."""
    composed = setup(
        f"algorithm={algorithm}",
        *settings(algorithm),
        briefly(algorithm),
        *COMMON,
        "hardware=cpu",
        "hardware.num_workers=2",
    )
    execution = composed.machine.execute(Watching(**vars(make_program(composed))), lambda samples: None)
    assert execution.failure is None and execution.metrics["imports_max"] == 0
