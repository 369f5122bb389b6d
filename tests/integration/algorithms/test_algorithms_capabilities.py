"""What an algorithm declares of itself is measured: what it sends, how stale it gets, whether it is in lockstep."""

from collections import Counter

import pytest
import torch
from closed_forms import bytes_per_update, staleness_bound
from composed import options
from run_models import average_snapshots
from small_runs import NATIVE, SENDING, SILENT, UNTRAINED, briefly, run, settings

from hardware.simulated.execution.place import SimulatedPlace

TWO_SERVERS = "algorithm.num_servers=2"
CONSISTENCIES = ("synchronous", "backup_workers", "asynchronous", "bounded_staleness")
VARIANTS = [(algorithm,) for algorithm in SENDING]
VARIANTS += [("parameter_server", f"algorithm.consistency={each}", TWO_SERVERS) for each in CONSISTENCIES]
VARIANTS += [("parameter_server", "algorithm.consistency=bounded_staleness", "algorithm.staleness=0")]
VARIANTS += [(each, "algorithm/mixing=star") for each in ("gossip", "choco_sgd")]
VARIANTS += [(each, "algorithm/mixing=one_peer_exponential") for each in ("gossip", "stochastic_gradient_push")]
VARIANTS += [("choco_sgd", "algorithm/compression=sign"), ("federated", "algorithm.control_variates=true")]
VARIANTS += [("federated", "algorithm/compression=sign", "algorithm.dropout=0.3")]
VARIANTS += [("federated", "algorithm/partition=dirichlet")]
VARIANTS += [(each, "algorithm/compression=qsgd") for each in ("all_reduce", "local_sgd", "parameter_server")]
VARIANTS += [(each, "algorithm/compression=power_sgd") for each in ("all_reduce", "local_sgd")]
VARIANTS += [("elastic_averaging", f"algorithm/compression={each}") for each in ("top_k", "half")]
DIRECTED = "stochastic_gradient_push", "algorithm/mixing=exponential"
VARIANTS += [(*DIRECTED, f"algorithm/compression={each}") for each in ("qsgd", "random_k")]
VARIANTS += [("fsdp", "algorithm.reshard_after_forward=false"), ("fsdp", "algorithm.shard_size=1")]
VARIANTS += [("fsdp", "algorithm.param_dtype=bfloat16", "algorithm.reduce_dtype=float32")]
VARIANTS += [("local_sgd", "algorithm.group_size=2"), ("elastic_averaging", "algorithm.period=1")]
UNDECLARED = [  # pace decides who asks; trials have own batches; late pushes are no updates; groups have several sizes;
    # clients may have no samples
    ("ad_psgd",),
    ("hyperparameter_search",),
    ("parameter_server", "algorithm.consistency=backup_workers", TWO_SERVERS),
    ("local_sgd", "algorithm.group_size=2"),
    ("federated", "algorithm/partition=dirichlet"),
]


def places(variant):
    """Simulate each variant, and run one algorithm of each way of communicating for real."""
    asked_for = len(variant) > 1 or variant[0] not in ("all_reduce", "fsdp", "gossip", "parameter_server", "pipedream")
    real = pytest.param(variant, "cpu", 2, marks=pytest.mark.slow if asked_for else ())
    again = variant[0] != "all_reduce" and "algorithm/compression=" in str(variant)  # compressed by the same code
    return [pytest.param(variant, "sim_ethernet", 3, marks=pytest.mark.slow if again else ()), real]


PLACES = [place for variant in VARIANTS for place in places(variant)]
STRAGGLER = "hardware.stragglers={1: 50.0}"


FEW_UPDATES = {  # unless there are many, slack would hide a wrong size
    "elastic_averaging": ["algorithm.period=2", "budget.epochs=8"],
    "fedbuff": ["algorithm.local_epochs=1", "algorithm.batch_size=10", "algorithm.buffer_size=2", "budget.epochs=16"],
    "federated": [
        "algorithm.local_epochs=1",
        "algorithm.batch_size=10",
        "algorithm.participation=0.2",
        "budget.epochs=14",
    ],
    "local_sgd": ["algorithm.period=2"],
    "diloco": ["algorithm.period=2", "algorithm.batch_size=10"],
    "streaming_diloco": ["algorithm.period=2", "algorithm.batch_size=10"],
    "async_diloco": ["algorithm.period=1", "algorithm.batch_size=10"],
}


def budget(variant):
    if variant in UNDECLARED:
        return [briefly(variant[0])]
    return [] if "algorithm.period=1" in variant else FEW_UPDATES.get(variant[0], [])


def name(value):
    return "-".join(part.rpartition(".")[2] for part in value) if isinstance(value, tuple) else str(value)


@pytest.mark.slow(
    except_for=[
        "all_reduce-sim_ethernet-3",
        "model_parallel-sim_ethernet-3",
        "parallel_3d-sim_ethernet-3",
        "tensor_parallel-sim_ethernet-3",
        "parameter_server-consistency=backup_workers-num_servers=2-sim_ethernet-3",
        "gossip-algorithm/mixing=star-sim_ethernet-3",
        "local_sgd-group_size=2-sim_ethernet-3",
    ]
)
@pytest.mark.parametrize(("variant", "hardware", "workers"), PLACES, ids=name)
def test_bytes_per_update_are_as_declared(variant, hardware, workers):
    algorithm, *extra = variant
    composed, _, execution = run(algorithm, hardware, workers, *extra, *budget(variant))
    observations = execution.observations
    last = (average_snapshots(observations, workers)[0] if composed.algorithm.splits_model else observations)[-1]
    declared = bytes_per_update(composed.algorithm, composed.problem, last.parameters, workers)
    assert (declared is None) == (variant in UNDECLARED)
    if declared is None:
        return
    sent = sum(worker.sent_bytes for worker in execution.workers)
    # in lockstep: the last period is not full, or workers say goodbye; else every worker has one message under way when
    # the model is observed for the last time, and says goodbye
    slack = getattr(composed.algorithm, "period", 1) if composed.algorithm.synchronous else 2 * workers
    assert slack < 0.1 * last.updates
    assert sent > 0 and abs(sent / declared - last.updates) <= slack


@pytest.mark.slow(except_for=["sgd"])
@pytest.mark.parametrize("algorithm", [*NATIVE, *SILENT])
def test_shared_memory_and_single_workers_send_nothing(algorithm):
    composed, _, execution = run(algorithm, "sim_numa2", 2, "budget.epochs=4")
    assert bytes_per_update(composed.algorithm, composed.problem, torch.zeros(1), 2) is None
    assert sum(worker.sent_bytes for worker in execution.workers) == 0


WAITING = ("synchronous", "backup_workers", "bounded_staleness")
BOUNDED = [  # servers measure staleness, and so do stages that stash weights
    *(("parameter_server", f"algorithm.consistency={each}", TWO_SERVERS) for each in WAITING),
    ("parameter_server", "algorithm.consistency=bounded_staleness", "algorithm.staleness=0"),
    ("pipedream",),
]


@pytest.mark.parametrize(("variant", "hardware", "workers"), [p for each in BOUNDED for p in places(each)], ids=name)
def test_measured_staleness_is_within_its_bound(variant, hardware, workers):
    algorithm, *extra = variant
    composed, _, execution = run(algorithm, hardware, workers, *extra, *budget(variant))
    assert execution.metrics["async/staleness_max"] <= staleness_bound(composed.algorithm, workers)


def test_a_straggler_raises_staleness_to_the_declared_bound():
    chosen = ["algorithm.consistency=bounded_staleness", "algorithm.staleness=2"]
    _, _, bounded = run("parameter_server", "sim_ethernet", 2, *chosen, STRAGGLER)
    _, _, unbounded = run("parameter_server", "sim_ethernet", 2, STRAGGLER)
    assert 2 <= bounded.metrics["async/staleness_max"] < unbounded.metrics["async/staleness_max"]


@pytest.mark.slow(
    except_for=[
        "coordinate_descent",
        "dual_coordinate_descent",
        "elastic_averaging",
        "fsdp_plain",
        "hogwild",
        "local_sgd",
        "model_parallel",
        "sgld",
        "svrg",
        "tensor_parallel",
    ]
)
@pytest.mark.parametrize("algorithm", [each for each in options("algorithm") if each not in ("sgd", *UNTRAINED)])
def test_lockstep_is_as_declared(algorithm, monkeypatch):
    """With a straggler: all deal as many batches to themselves and leave together, or the others go on without it."""
    batches, dealt = Counter(), SimulatedPlace.dealt

    def counted(place, num_samples):
        batches[place.rank] += 1
        dealt(place, num_samples)

    monkeypatch.setattr(SimulatedPlace, "dealt", counted)
    hardware = "sim_numa2" if algorithm in NATIVE else "sim_ethernet"
    shorter = (
        [briefly(algorithm)] if algorithm.endswith("diloco") or "problem=digits_mlp" in settings(algorithm) else []
    )
    shorter += ["algorithm/partition=dirichlet"] if algorithm == "federated" else []  # equal clients are dealt evenly
    composed, _, execution = run.__wrapped__(algorithm, hardware, 2, STRAGGLER, *shorter)  # which counts now
    finish_s = [worker.finish_s for worker in execution.workers[:2]]
    together = max(finish_s) < 1.5 * min(finish_s)
    equal = batches[0] == batches[1]
    assert composed.algorithm.synchronous == (together and equal), (finish_s, batches)
