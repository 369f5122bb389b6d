"""BatchNorm's statistics follow the batches of all workers that share a model or have asynchronous servers."""

from dataclasses import dataclass, replace

import pytest
import torch
from own_models import Architecture, Own, checked, executed, problem_of
from torch import nn

from algorithms.parts.step.statistics import RunningStatistics
from harness.core.checkpoints.folder import CheckpointFolder
from tests.integration.algorithms.test_algorithms_resume import saved_and_resumed, saving

BATCHES = 40  # of 6 samples, in 4 epochs
LONG = ["budget.epochs=4", "algorithm.batch_size=6"]
STRAGGLER = "hardware.stragglers={1:5.0}"


@dataclass(frozen=True)
class EqualBatches(Own):
    """The first layer normalises inputs that are the same in every batch, so the order of batches has no effect."""

    def build_model(self, device, seed):
        norms = [nn.BatchNorm1d(4, momentum=0.02), nn.BatchNorm1d(4).eval()]
        return nn.Sequential(*norms, nn.Linear(4, 4)).double()

    def gather(self, samples):
        return self.data[0][: len(samples)], self.data[1][samples]


PROBLEM = problem_of(Architecture(), kind=EqualBatches)


def track_in_plain_loop(batches):
    model = PROBLEM.build_model(torch.device("cpu"), 0)
    for _ in range(batches):
        model(PROBLEM.data[0][:6])
    return dict(model.named_buffers())


@pytest.mark.parametrize("momentum", [0.1, 0.9, None])
def test_the_batches_of_stale_workers_add_up_to_those_of_one_layer(momentum):
    """Each of 64 workers tracks two batches, from statistics that have missed the batches of all others."""
    generator = torch.Generator().manual_seed(0)
    expected = nn.BatchNorm1d(3, momentum=momentum).double()
    layer = nn.BatchNorm1d(3, momentum=momentum).double()
    statistics = RunningStatistics(layer)
    common = statistics.read()
    pulled = [common] * 64
    for turn in range(200):
        before = pulled[turn % 64]
        statistics.write(before)
        for batch in torch.rand(2, 5, 3, dtype=torch.float64, generator=generator):
            layer(batch)
            expected(batch)
        common = statistics.add_batches(common, before, statistics.read())
        pulled[turn % 64] = common
    statistics.write(common)
    torch.testing.assert_close(layer.state_dict(), expected.state_dict(), rtol=0, atol=1e-12)  # float64 roundings


@pytest.mark.slow(all_cases=True, except_for=["shared", "servers"])
@pytest.mark.parametrize(
    ("case", "batches"),
    [
        pytest.param("hogwild hardware=sim_numa2", BATCHES, id="shared"),
        pytest.param("parameter_server", BATCHES, id="servers"),
        ("hogwild hardware=sim_dgx", BATCHES),
        ("hogwild hardware=sim_numa2 algorithm.sharing=replica_per_worker", BATCHES),
        ("sgld hardware=sim_numa2", BATCHES),
        ("svrg hardware=sim_numa2 algorithm.inner_epochs=3", BATCHES - 10),  # the first epoch takes no step
        ("parameter_server algorithm.consistency=backup_workers", BATCHES),
        ("parameter_server algorithm.num_servers=2 algorithm.push_buckets=2 algorithm/compression=sign", BATCHES),
    ],
)
def test_the_final_statistics_equal_those_of_a_plain_loop(case, batches):
    _, (model,) = executed(PROBLEM, *f"algorithm={case}".split(), *LONG, STRAGGLER, workers=4)
    torch.testing.assert_close(dict(model.named_buffers()), track_in_plain_loop(batches), rtol=0, atol=1e-12)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("algorithm", ["hogwild", "parameter_server"])
def test_real_workers_share_their_statistics(algorithm):
    """Real workers may overwrite each other's counts, or end out of turn. With a lock they take all in turn."""
    in_turn = ["algorithm.locking=global_mutex"] if algorithm == "hogwild" else []
    _, (model,) = executed(PROBLEM, f"algorithm={algorithm}", "hardware=cpu", *LONG, *in_turn)
    batches = int(model[0].num_batches_tracked)
    assert batches >= BATCHES - 1
    torch.testing.assert_close(dict(model.named_buffers()), track_in_plain_loop(batches), rtol=0, atol=1e-12)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("case", ["hogwild hardware=sim_numa2", "hogwild hardware=sim_dgx", "parameter_server"])
def test_a_resumed_run_goes_on_with_the_common_statistics(case, tmp_path):
    setup, _ = checked(PROBLEM, *f"algorithm={case}".split(), *LONG, *saving(4), STRAGGLER, workers=4)
    _, resumed = saved_and_resumed(setup, tmp_path)
    expected = track_in_plain_loop(BATCHES)
    for name, buffer in resumed.buffers[0].items():
        torch.testing.assert_close(buffer, expected[name], rtol=0, atol=1e-12)
    assert len(resumed.buffers[0]) == 3


@pytest.mark.slow
def test_a_checkpoint_whose_server_has_no_statistics_resumes(tmp_path, monkeypatch):
    """Earlier versions saved only those of the workers."""
    write = CheckpointFolder.write

    def write_as_earlier(self, number, rank, state):
        state["tracked"].get("server", {}).pop("statistics", None)
        return write(self, number, rank, state)

    monkeypatch.setattr(CheckpointFolder, "write", write_as_earlier)
    setup, _ = checked(PROBLEM, "algorithm=parameter_server", *LONG, *saving(4))
    saved, resumed = saved_and_resumed(setup, tmp_path)
    assert resumed.samples == saved.samples
    assert resumed.buffers[0]["0.num_batches_tracked"] >= BATCHES


@pytest.mark.slow
def test_statistics_cost_their_bytes_in_each_push():
    problem = problem_of(replace(Architecture(), norm="BatchNorm1d"))
    without = problem_of(replace(Architecture(), norm="LayerNorm"))  # it has as many parameters
    sent = []
    for chosen in (problem, without):
        execution, _ = executed(chosen, "algorithm=parameter_server", *LONG)
        sent.append(sum(worker.sent_bytes for worker in execution.workers[:2]))
    assert sent[0] - sent[1] == (BATCHES + 2) * 2 * (4 + 4 + 1) * 8  # two layers; each worker also says goodbye


def test_a_layer_whose_statistics_are_none_shares_nothing():
    layer = torch.nn.BatchNorm1d(3)
    layer.running_mean = layer.running_var = None
    assert len(RunningStatistics(torch.nn.Sequential(layer, torch.nn.BatchNorm1d(3))).buffers) == 3
