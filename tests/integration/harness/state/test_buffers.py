"""The run's model pools the statistics of workers whose data differ, and has its other buffers from one replica."""

import pytest
import torch
from composed import setup
from lasting import outcome_of, weights_of
from safetensors.torch import load
from torch import nn

from algorithms.parts.replica.buffers import SentBuffers
from harness.core.checkpoints.chunks import ChunkReader
from harness.core.checkpoints.folder import CheckpointFolder
from harness.state.buffers import joined_buffers

SIZES = [24, 8]
CENTRES = [0.0, 8.0]
SERVER = "algorithm=parameter_server algorithm.consistency=synchronous"
BATCH = 24  # whole passes over either shard, so that every batch of a worker has the same statistics
CLOSE = {"rtol": 1e-6, "atol": 1e-6}  # after 24 batches at a momentum of 0.5, 6e-8 of the initial statistics remain


def build_dataset():
    samples = []
    for user, size in enumerate(SIZES):
        for number in range(size):
            samples.append((torch.tensor([CENTRES[user] + number % 2]), torch.zeros(1), user))
    return samples


def build_model():
    return nn.Sequential(nn.BatchNorm1d(1, momentum=0.5), nn.Linear(1, 1))


def build_slow_model():
    return nn.Sequential(nn.BatchNorm1d(1, momentum=0.02), nn.Linear(1, 1))


def train(folder, overrides, model="build_model"):
    """Return the saved weights of a run on two workers, each with the samples of one user."""
    problem = ["problem=custom", f"problem.model={__name__}.{model}", f"problem.dataset={__name__}.build_dataset"]
    problem += ["problem.loss=torch.nn.MSELoss", "problem.user=2", "problem.dtype=float64", "data=by_user"]
    steps = [f"algorithm.batch_size={BATCH}", "algorithm.learning_rate=0.01", "budget.epochs=36"]
    machine = ["hardware=sim_ethernet", "hardware.num_workers=2", "budget.observations=2", "tracking=files"]
    return load(weights_of(outcome_of(setup(*problem, *steps, *machine, *overrides.split()), folder), folder))


def assert_pooled(weights):
    inputs = torch.cat([sample[0] for sample in build_dataset()]).double()
    correction = 0.25 / (BATCH - 1)  # torch tracks the unbiased variance of a batch, whose plain variance is 0.25
    torch.testing.assert_close(weights["0.running_mean"][0], inputs.mean(), **CLOSE)
    torch.testing.assert_close(weights["0.running_var"][0], inputs.var(correction=0) + correction, **CLOSE)


@pytest.mark.slow(except_for=["algorithm=all_reduce", "algorithm=ddp"], all_cases=True)
@pytest.mark.parametrize(
    "overrides",
    [
        "algorithm=all_reduce",
        "algorithm=ddp",
        "algorithm=fsdp",
        "algorithm=local_sgd",
        SERVER,
        f"{SERVER} algorithm/inner=fsdp algorithm.inner.num_workers=2",
        "algorithm=all_reduce budget.patience=100",
        "algorithm=ddp hardware=cpu",
        "algorithm=all_reduce hardware=cpu evaluate_on=workers",
    ],
)
def test_the_saved_model_has_the_statistics_of_all_data(overrides, tmp_path):
    assert_pooled(train(tmp_path, overrides))


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("overrides", ["algorithm=all_reduce", "algorithm=fsdp", "algorithm=local_sgd", SERVER])
def test_a_checkpoint_has_the_statistics_of_all_data(overrides, tmp_path):
    train(tmp_path, f"{overrides} checkpoint.keep=1")
    folder = CheckpointFolder(tmp_path)
    reader = ChunkReader(folder.of(folder.latest().number))
    assert_pooled({name: reader.value(("model", name)) for name in ("0.running_mean", "0.running_var")})


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("overrides", ["algorithm=parameter_server", "algorithm=hogwild hardware=sim_cpu"])
def test_a_common_copy_of_the_statistics_includes_the_spread_of_the_means(overrides, tmp_path):
    weights = train(tmp_path, f"{overrides} budget.epochs=200", model="build_slow_model")
    # The workers take equally many batches. A running average at a momentum of 0.02 is within some percent of theirs.
    inputs = torch.tensor(CENTRES).add(torch.tensor([[0.0], [1.0]])).double()
    assert float(weights["0.running_mean"]) == pytest.approx(float(inputs.mean()), rel=0.05)
    assert float(weights["0.running_var"]) == pytest.approx(float(inputs.var(correction=0)), rel=0.05)


def build_replicas():
    """Return two models with opposite unit vectors in spectral norm, and the inputs that their BatchNorm has seen."""
    inputs = [torch.randn(5000, 3, dtype=torch.float64) + shift for shift in (0, 3)]
    replicas = []
    for _ in inputs:
        layer = nn.utils.parametrizations.spectral_norm(nn.Linear(3, 3))
        replicas.append(nn.Sequential(nn.BatchNorm1d(3, momentum=None), layer).double())
    replicas[1].load_state_dict(replicas[0].state_dict())
    for buffer in replicas[1][1].buffers():
        buffer.neg_()
    for replica, batch in zip(replicas, inputs, strict=True):
        replica[0](batch)
    return replicas, torch.cat(inputs)


@pytest.mark.parametrize("way", ["snapshots", "messages"])
def test_statistics_are_pooled_and_unit_vectors_come_from_one_replica(way):
    replicas, inputs = build_replicas()
    (model, _), _ = build_replicas()
    if way == "snapshots":
        buffers = joined_buffers([dict(replica.named_buffers()) for replica in replicas], True, [5000, 5000])
        model.load_state_dict(buffers, strict=False)
    else:
        server = SentBuffers(model)
        for count, replica in enumerate(reversed(replicas), start=1):
            server.blend(SentBuffers(replica).attach(torch.zeros(1)), 1 / count)
        server.commit()
    torch.testing.assert_close(model[0].running_mean, inputs.mean(0))
    torch.testing.assert_close(model[0].running_var, inputs.var(0), rtol=1 / 5000, atol=0)  # Bessel's correction
    torch.testing.assert_close(list(model[1].buffers()), list(replicas[0][1].buffers()), rtol=0, atol=0)


@pytest.mark.parametrize(("mean", "variance"), [("moving_mean", "moving_variance"), ("mean", "var")])
def test_the_statistics_of_a_users_layer_are_pooled_too(mean, variance):
    values = torch.tensor([[-1.0, 1.0], [7.0, 9.0]])
    of_workers = [{mean: row.mean(), variance: row.var(correction=0), "queue": row} for row in values]
    expected = {mean: values.mean(), variance: values.var(correction=0), "queue": values[0]}
    torch.testing.assert_close(joined_buffers(of_workers, True, shard_sizes=[2, 2]), expected)
    assert joined_buffers(of_workers, are_replicas=True)[variance] == 1  # their data are alike
