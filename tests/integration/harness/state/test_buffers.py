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
from harness.errors import UserError
from harness.state.buffers import joined_buffers
from harness.state.statistics import find_statistics, mark_statistics_

SIZES = [24, 8]
CENTRES = [0.0, 8.0]
SERVER = "algorithm=parameter_server algorithm.consistency=synchronous"
FEDERATED = "algorithm=federated data=partitioned algorithm.num_clients=2 algorithm.participation=1"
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


def check(overrides, model):
    """Return the checked setup of a run on two workers, each with the samples of one user."""
    problem = ["problem=custom", f"problem.model={__name__}.{model}", f"problem.dataset={__name__}.build_dataset"]
    problem += ["problem.loss=torch.nn.MSELoss", "problem.user=2", "problem.dtype=float64", "data=by_user"]
    steps = [f"algorithm.batch_size={BATCH}", "algorithm.learning_rate=0.01", "budget.epochs=36"]
    machine = ["hardware=sim_ethernet", "hardware.num_workers=2", "budget.observations=2", "tracking=files"]
    return setup(*problem, *steps, *machine, *overrides.split())


def train(folder, overrides, model="build_model"):
    """Return the saved weights of the run of `check`."""
    return load(weights_of(outcome_of(check(overrides, model), folder), folder))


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
        of_workers = [dict(replica.named_buffers()) for replica in replicas]
        buffers = joined_buffers(of_workers, find_statistics(model), True, [5000, 5000])
        model.load_state_dict(buffers, strict=False)
    else:
        server = SentBuffers(model)
        for count, replica in enumerate(reversed(replicas), start=1):
            server.blend(SentBuffers(replica).attach(torch.zeros(1)), 1 / count)
        server.commit()
    torch.testing.assert_close(model[0].running_mean, inputs.mean(0))
    torch.testing.assert_close(model[0].running_var, inputs.var(0), rtol=1 / 5000, atol=0)  # Bessel's correction
    torch.testing.assert_close(list(model[1].buffers()), list(replicas[0][1].buffers()), rtol=0, atol=0)


class OwnNorm(nn.Module):
    """Tracks what BatchNorm does at a momentum of 0.5, in buffers with other names."""

    def __init__(self, names=("mu", "sigma2")):
        super().__init__()
        self.names = names
        self.register_buffer(names[0], torch.zeros(1))
        self.register_buffer(names[1], torch.ones(1))

    def forward(self, inputs):
        mean, variance = map(self.get_buffer, self.names)
        return nn.functional.batch_norm(inputs, mean, variance, training=self.training, momentum=0.5)


class Counter(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("steps", torch.zeros(()))

    def forward(self, inputs):
        self.steps += self.training
        return inputs


def build_own_model():
    return nn.Sequential(OwnNorm(), nn.Linear(1, 1))


def build_model_with_torchs_names():
    return nn.Sequential(OwnNorm(("running_mean", "running_var")), nn.Linear(1, 1))


def build_model_with_independent_buffers():
    normed = nn.utils.parametrizations.spectral_norm(nn.Linear(3, 3))
    return nn.Sequential(Counter(), nn.Linear(1, 3), normed, nn.Linear(3, 1))


@pytest.mark.parametrize("model", ["build_own_model", "build_model_with_torchs_names"])
@pytest.mark.parametrize("overrides", ["algorithm=ddp", f"{FEDERATED} algorithm/partition=by_user"])
def test_a_buffer_that_differing_data_decide_needs_its_role_whatever_its_name(model, overrides):
    with pytest.raises(UserError, match=r"0\.(mu|running_mean), 0\..*problem.pooled_buffers=\[\]"):
        check(overrides, model)


@pytest.mark.parametrize(
    ("overrides", "model"),
    [
        ("algorithm=local_sgd data=sharded", "build_own_model"),
        (FEDERATED, "build_own_model"),
        ("algorithm=ddp", "build_model_with_independent_buffers"),
    ],
)
def test_no_role_is_needed_if_the_data_are_alike_or_do_not_decide_the_buffer(overrides, model):
    assert check(overrides, model).problem.traits.changed_buffers


@pytest.mark.slow(except_for=["algorithm=ddp", "algorithm=local_sgd"], all_cases=True)
@pytest.mark.parametrize(
    "overrides",
    [
        "algorithm=ddp",
        "algorithm=local_sgd",
        "algorithm=all_reduce checkpoint.keep=1",
        "algorithm=all_reduce hardware=cpu evaluate_on=workers",
        f"{FEDERATED} algorithm/partition=by_user",
    ],
)
def test_listed_buffers_are_pooled_as_those_of_batch_norm(overrides, tmp_path):
    expected = train(tmp_path / "torch", overrides)
    weights = train(tmp_path / "own", f"{overrides} ++problem.pooled_buffers=[[mu,sigma2]]", "build_own_model")
    torch.testing.assert_close(weights["0.mu"], expected["0.running_mean"], **CLOSE)
    torch.testing.assert_close(weights["0.sigma2"], expected["0.running_var"], **CLOSE)


@pytest.mark.parametrize("overrides", ["algorithm=parameter_server", "algorithm=hogwild hardware=sim_cpu"])
def test_a_list_is_refused_where_it_would_pool_nothing(overrides):
    with pytest.raises(UserError, match=r"pools only BatchNorm.*problem.pooled_buffers=\[\]"):
        check(f"{overrides} problem.pooled_buffers=[mu]", "build_own_model")


class LateCentre(nn.Linear):
    def __init__(self):
        super().__init__(1, 1)
        self.register_buffer("centre", torch.zeros(1))
        self.register_buffer("steps", torch.tensor(0))

    def forward(self, inputs):
        self.steps += self.training
        if self.training and self.steps % 10 == 0:
            self.centre.copy_(inputs.mean(0))
        return super().forward(inputs - self.centre)


def test_a_buffer_that_changes_only_in_later_steps_is_asked_about_then(tmp_path):
    failure = outcome_of(check("algorithm=all_reduce", "LateCentre"), tmp_path / "unasked").failure
    assert "change the buffer centre" in str(failure) and "problem.pooled_buffers" in str(failure)
    weights = train(tmp_path / "listed", "algorithm=all_reduce problem.pooled_buffers=[centre]", "LateCentre")
    assert float(weights["centre"]) == pytest.approx(torch.cat([sample[0] for sample in build_dataset()]).mean().item())


def test_a_late_buffer_of_clients_whose_data_differ_is_asked_about_too(tmp_path):
    clients = f"{FEDERATED} algorithm/partition=by_user algorithm.local_epochs=12"
    failure = outcome_of(check(clients, "LateCentre"), tmp_path).failure
    assert "change the buffer centre" in str(failure) and "problem.pooled_buffers" in str(failure)


def test_an_empty_list_takes_the_buffers_of_one_worker(tmp_path):
    weights = train(tmp_path, "algorithm=all_reduce ++problem.pooled_buffers=[]", "build_own_model")
    assert float(weights["0.mu"]) == pytest.approx(CENTRES[0] + 0.5, abs=CLOSE["atol"])


def test_a_name_selects_the_buffers_whose_dotted_names_end_with_it():
    model = nn.Sequential(OwnNorm(), OwnNorm(), nn.InstanceNorm1d(1), nn.SyncBatchNorm(1))
    mark_statistics_(model, ["1.sigma2", "mu"])
    of_torch = {"3.running_mean": "", "3.running_var": "3.running_mean"}
    assert find_statistics(model) == {"0.mu": "", "1.mu": "", "1.sigma2": "", **of_torch}
    for entry in ("u", ["mu", "running_var"], ["mu", "mu", "mu"]):
        with pytest.raises(UserError, match=r"problem.pooled_buffers must"):
            mark_statistics_(model, [entry])
