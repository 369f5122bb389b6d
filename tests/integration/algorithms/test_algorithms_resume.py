"""Every algorithm in conf/ goes on from a checkpoint: bit for bit, unless timing decides its updates.

The checkpoints are asked for by a user's settings, so that each case passes the checks of a command and of `resume=`.
"""

from dataclasses import dataclass, replace

import pytest
import torch
from composed import options, setup
from lasting import RANDOM, admitted
from own_models import ADAMW, EVERYTHING, Own, checked, problem_of
from run_models import average_snapshots, restore_models
from safetensors.torch import load_file
from small_runs import COMMON, NATIVE, UNTRAINED, settings
from split_models import PLAN, made, with_dropout

from harness.core.checkpoints.attempt import Attempt, Checkpointing
from harness.core.checkpoints.export import export
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.runner.program.making import make_program

RANDOM_CHAIN = replace(RANDOM, norm="LayerNorm")
CLIENTS = (
    "algorithm.num_clients=6 algorithm.local_epochs=1 algorithm/optimizer=sgd algorithm/optimizer@algorithm.server=adam"
)
NEEDS = {  # on the 60 samples of `own_models`
    "federated": f"{CLIENTS} algorithm.participation=0.5",
    "fedbuff": f"{CLIENTS} algorithm.buffer_size=3",
    "local_sgd": "algorithm.period=4",
    "diloco": "algorithm.period=4",
    "streaming_diloco": "algorithm.period=4 algorithm.delay=3",
    "async_diloco": "algorithm.period=2",
    "elastic_averaging": "algorithm.period=2",
    "ensemble": "algorithm.members=3",
    "hyperparameter_search": "algorithm.trials=6 algorithm.space.batch_size=null algorithm.space.momentum=null",
    "pipeline": "algorithm.micro_batches=4",
    "parallel_3d": "algorithm.micro_batches=2",
}
VARIANTS = [
    *(f"all_reduce algorithm/compression={each}" for each in options("algorithm/compression")),
    *(f"sgd algorithm/optimizer={each}" for each in options("algorithm/optimizer")),
    *(f"gossip algorithm/mixing={each} hardware.num_workers=4" for each in ("one_peer_exponential", "ring")),
    *(f"pipeline algorithm/pipeline_schedule={each}" for each in options("algorithm/pipeline_schedule")),
    "all_reduce data=streamed",
    "all_reduce data=sharded",
    "ddp algorithm/compression=power_sgd",
    "fsdp algorithm/optimizer=muon",
    "zero1_plain algorithm/optimizer=muon",
    "local_sgd algorithm/compression=top_k algorithm.growth=1",
    "muloco algorithm.period=4 algorithm/optimizer=muon algorithm/compression=bins",
    "sparseloco algorithm.period=4",
    "demo algorithm/optimizer=sign",
    "all_reduce algorithm/compression=float4 algorithm.compression.collective=all_to_all",
    "stochastic_gradient_push algorithm/compression=qsgd algorithm.compression.unbiased=false algorithm/mixing=ring",
    "parallel_3d hardware.num_workers=8 algorithm.mesh.tensor=2 algorithm.mesh.pipeline=2 algorithm.shard_data=true",
    "parameter_server algorithm.consistency=synchronous algorithm/compression=top_k algorithm.num_servers=2",
    "parameter_server algorithm.consistency=bounded_staleness algorithm.staleness=1 hardware.stragglers={1:3.0}",
    "parameter_server algorithm.consistency=backup_workers algorithm.backups=1 data=streamed",
    "parameter_server algorithm.pull_every=3 algorithm.push_buckets=3 algorithm/compression=top_k",
    "parameter_server algorithm.consistency=synchronous algorithm.push_buckets=3 algorithm/compression=top_k "
    "algorithm/optimizer=momentum",
    "elastic_averaging algorithm/compression=top_k",
    "federated algorithm.control_variates=true algorithm/compression=top_k",
    "hyperparameter_search algorithm.strategy=successive_halving",
    "hyperparameter_search algorithm.strategy=asha algorithm.min_epochs=0.2",
    *(f"hogwild algorithm.sharing={each} algorithm.merge_every=70" for each in ("replica_per_worker", "hot_replica")),
    "diloco algorithm/inner=fsdp hardware.num_workers=4 algorithm/compression=top_k",
    "streaming_diloco algorithm/inner=all_reduce hardware.num_workers=4",
    "elastic_averaging algorithm/inner=fsdp",
    "hogwild data=sharded_per_node",
    "hogwild algorithm.batch_size=5",
    "svrg algorithm.batch_size=5",
    "hogwild algorithm/optimizer=adam algorithm.batch_size=5",
]
REPEATABLE = ("federated", "ensemble")  # their workers are not in lockstep, yet timing decides nothing
DRAINS = ("pipedream",)  # its pipeline drains before a checkpoint, which changes the staleness of some steps


def saving(epochs):
    """Return the settings of a run that saves twice, the last time after 72 % of its budget."""
    return [f"budget.epochs={epochs}", f"checkpoint.every_epochs={0.36 * epochs}", "tracking=files"]


def composed(case, hardware="sim_ethernet", workers=2, architecture=None):
    name, *more = case.split()
    if name in NATIVE and not (name == "sgd" and more):
        hardware = "sim_numa2" if hardware.startswith("sim") else hardware
        chosen = [f"hardware={hardware}", f"hardware.num_workers={workers}", *saving(3)]
        return setup(f"algorithm={name}", *settings(name), *COMMON, *chosen, *more)
    chained = any(word in name for word in ("pipe", "parallel"))
    own = [*NEEDS.get(name, "").split(), *more]
    optimizer = [] if any(each.startswith("algorithm/optimizer=") for each in own) else ADAMW
    chosen = [f"algorithm={name}", f"hardware={hardware}", *saving(2), "data.order=index", *optimizer, *own]
    problem = problem_of(architecture or (RANDOM_CHAIN if chained else RANDOM), "float32")
    if name in ("tensor_parallel", "parallel_3d"):
        problem = made(with_dropout, PLAN, "float32")
    return checked(problem, *chosen, workers=workers, replicas=3)[0]


def end_of(setup, attempt):
    """The last snapshot of an execution, with all its workers' shards joined."""
    execution = setup.machine.execute(replace(make_program(setup), attempt=attempt), lambda samples: None)
    assert execution.failure is None, (execution.failure, getattr(execution.failure, "details", ""))
    return average_snapshots(execution.observations, setup.num_workers)[0][-1]


def saved_and_resumed(setup, tmp_path):
    """The end of a run that saves checkpoints, and that of one that starts from the last of them."""
    folder = CheckpointFolder(tmp_path)
    folder.path.mkdir()
    first, info = Attempt(setup.settings.checkpoint, folder), admitted(setup, tmp_path)
    saved, start = end_of(setup, first), folder.latest()
    assert 0 < start.samples < saved.samples
    assert admitted(setup, tmp_path).id == info.id
    return saved, end_of(setup, replace(first, start=start))


def assert_same(one, other):
    assert (one.samples, one.updates) == (other.samples, other.updates)
    torch.testing.assert_close((one.parameters, one.buffers), (other.parameters, other.buffers), rtol=0, atol=0)


def check_resuming(case, setup, tmp_path):
    name, (saved, resumed) = case.split()[0], saved_and_resumed(setup, tmp_path)
    budget = make_program(setup).budget_samples
    if setup.algorithm.synchronous or name in REPEATABLE or setup.num_workers == 1:
        assert_same(resumed, saved if name in DRAINS or name == "svrg" else end_of(setup, Attempt()))
    elif "asha" in case:  # its last job may exceed the budget
        assert resumed.samples >= budget
    elif name == "fedbuff":  # its last buffer is filled
        assert saved.samples == resumed.samples >= budget
    else:
        assert saved.samples == resumed.samples == budget


TRAINING = sorted({*options("algorithm")} - {*UNTRAINED})


@pytest.mark.slow(
    except_for=[
        "sgd algorithm/optimizer=sign",
        "ddp algorithm/compression=power_sgd",
        "case75",
    ]
)
@pytest.mark.parametrize("case", [*TRAINING, *VARIANTS])
def test_a_simulated_run_resumes_from_its_checkpoint(case, tmp_path):
    check_resuming(case, composed(case), tmp_path)


def kept(setup, share):
    """The setup with a part of its budget, and a checkpoint only at its end."""
    budget = replace(setup.settings.budget, epochs=share * setup.settings.budget.epochs)
    return replace(setup, settings=replace(setup.settings, budget=budget, checkpoint=Checkpointing(keep=1)))


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(case, marks=() if case == "local_sgd" else pytest.mark.slow)
        for case in [*TRAINING, *(each for each in VARIANTS if "inner" in each), "sgd algorithm/optimizer=adam"]
    ],
)
def test_a_kept_checkpoint_has_the_final_model_and_the_run_can_go_on(case, tmp_path):
    """The first budget ends within a batch."""
    name, setup, folder = case.split()[0], composed(case), CheckpointFolder(tmp_path)
    short, long = kept(setup, 0.55), kept(setup, 1)
    folder.path.mkdir()
    admitted(short, tmp_path)
    end = end_of(short, Attempt(short.settings.checkpoint, folder))
    export(folder.of(folder.latest().number), tmp_path / "exported.safetensors")
    expected = next(restore_models(setup.problem, 0, [end]))[0].state_dict()
    torch.testing.assert_close(load_file(tmp_path / "exported.safetensors"), expected)
    if setup.algorithm.plans_by_budget:
        with pytest.raises(UserError, match="cannot change the plan"):
            admitted(long, tmp_path)
        return
    admitted(long, tmp_path)
    longer = end_of(long, Attempt(long.settings.checkpoint, folder, folder.latest()))
    if setup.algorithm.synchronous and name not in DRAINS:
        assert_same(longer, end_of(long, Attempt()))
    assert longer.samples == end_of(long, Attempt()).samples


TIMED = [
    "parameter_server",
    "elastic_averaging",
    "fedbuff",
    "hyperparameter_search",
    "ad_psgd",
    "async_diloco",
    *NATIVE,
    "hogwild algorithm/optimizer=adam algorithm.batch_size=5",
]


@pytest.mark.slow(except_for=["fedbuff", "svrg", "coordinate_descent", TIMED[-1]])
@pytest.mark.parametrize("case", [*TIMED, *(each for each in VARIANTS if each.split()[0] in TIMED[1:4])])
def test_one_asynchronous_worker_resumes_to_the_same_weights(case, tmp_path):
    """With one worker timing decides nothing, so that a checkpoint must lead to the same weights here too."""
    assert_same(*saved_and_resumed(composed(case, workers=1), tmp_path))


@pytest.mark.slow(except_for=["all_reduce"])
@pytest.mark.parametrize("case", ["all_reduce", "zero1", "fsdp", "all_reduce algorithm/compression=top_k"])
def test_unused_and_tied_parameters_resume_too(case, tmp_path):
    check_resuming(case, composed(case, architecture=EVERYTHING), tmp_path)


@dataclass(frozen=True)
class InHalf(Own):
    dtypes = ("bfloat16", "float32")


SUMMING = ["federated algorithm.control_variates=true", "fedbuff", "elastic_averaging", "async_diloco"]


@pytest.mark.slow
@pytest.mark.parametrize("case", SUMMING)
def test_the_float32_sums_of_a_bfloat16_model_are_saved(case, tmp_path):
    in_half = replace(composed(case, workers=1), problem=problem_of(RANDOM, "bfloat16", InHalf))
    assert_same(*saved_and_resumed(in_half, tmp_path))


def test_local_sgd_resumes_from_a_checkpoint_that_calls_its_optimizer_inner(tmp_path, monkeypatch):
    """Earlier versions wrote that name."""
    write = CheckpointFolder.write

    def as_earlier(self, number, rank, state):
        state["tracked"]["inner"] = state["tracked"].pop("optimizer")
        return write(self, number, rank, state)

    monkeypatch.setattr(CheckpointFolder, "write", as_earlier)
    assert_same(*saved_and_resumed(composed("diloco"), tmp_path))


SPLIT = "algorithm/inner=parallel_3d algorithm.inner.num_workers=4 algorithm.inner.mesh.tensor=2 hardware.num_workers=8"


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [
        "gossip",
        "diloco algorithm.period=3 algorithm.inner.mesh.pipeline=2",
        "streaming_diloco algorithm.period=4 algorithm.inner.shard_data=true algorithm/optimizer=muon",
        "parameter_server algorithm.consistency=synchronous algorithm.inner.distributed_optimizer=true",
    ],
)
def test_replicas_that_are_split_resume_with_their_dropout_masks(case, tmp_path):
    name, *more = case.split()
    chosen = [f"algorithm={name}", *saving(2), "data.order=index", *SPLIT.split(), *more]
    check_resuming(case, checked(made(with_dropout, PLAN, "float32"), *chosen, replicas=6)[0], tmp_path)


@pytest.mark.slow(except_for=["hogwild-cpu"])
@pytest.mark.parametrize(("case", "hardware"), [(case, "cpu") for case in TRAINING])
def test_a_real_run_resumes_from_its_checkpoint(case, hardware, tmp_path):
    """The order of gloo's sums matters from three workers on."""
    check_resuming(case, composed(case, hardware, workers=2 if "parallel" in case or "pipe" in case else 3), tmp_path)
