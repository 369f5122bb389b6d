"""Loader processes change when batches are read, and never the weights. They end with the run."""

import gzip
import json
import time
from dataclasses import replace

import numpy as np
import pytest
import torch
from composed import checked, setup
from own_datasets import BAD, FEATURES, SIZE, custom
from own_models import ADAMW, EVERYTHING, Architecture, Own, assert_equal, by_pytorch, by_twinclock, problem_of
from patience import PATIENCE_S
from worlds import world

from hardware.real.cores.rows_file import RowsFile
from harness.core.checkpoints.attempt import Attempt
from harness.core.worker.samples.index_sampler import IndexSampler
from harness.environment.processes import has_ended
from harness.errors import UserError
from harness.records.metrics import _summarize_fractions
from harness.runner.advice.loading import advise_on_loading
from harness.runner.program.making import make_program
from harness.terminal.summary import time_fractions
from tests.integration.algorithms.test_algorithms_resume import assert_same, end_of, saved_and_resumed

SMALL = ["hardware.num_workers=2", "budget.steps=9", "budget.observations=1", "tracking=none"]
LOADERS, SIMULATED = ["hardware=cpu", "loader.num_workers=2"], "hardware=sim_ethernet"
STREAM = [*custom("Flowing"), "+problem.collate_fn={_target_:own_datasets.noisy_collate}"]


def executed(*words, replay=()):
    chosen = setup(*SMALL, *words)
    return chosen.machine.execute(replace(make_program(chosen), replay=replay), lambda samples: None)


def weights(execution):
    assert execution.failure is None, (execution.failure, getattr(execution.failure, "details", ""))
    return {each.member: each.parameters for each in execution.observations}


def assert_same_bits(one, other):
    torch.testing.assert_close(weights(one), weights(other), rtol=0, atol=0)


CASES = [
    "algorithm=all_reduce algorithm.accumulate=2",
    "algorithm=ddp data=replicated loader.prefetch_factor=1",
    "algorithm=fsdp algorithm.accumulate=3 budget.steps=null budget.epochs=1.1",
    "algorithm=pipeline algorithm.micro_batches=2",
    "algorithm=pipedream",
    "algorithm=local_sgd algorithm.period=2 data=sharded",
    "algorithm=parameter_server data=sharded budget.steps=18",
    "algorithm=all_reduce problem=cnn",
]


@pytest.mark.slow(except_for=["algorithm=all_reduce algorithm.accumulate=2"])
@pytest.mark.parametrize("case", CASES)
def test_real_workers_with_loaders_train_as_simulated_ones_without(case):
    words = [*([] if "problem=" in case else custom("Augmented")), *case.split()]
    real = executed(*words, *LOADERS)
    assert_same_bits(real, executed(*words, SIMULATED, replay=real.interleavings))
    assert real.metrics["data/prefetched_max"] > 0.6


@pytest.mark.slow
def test_a_stream_is_loaded_ahead_and_its_length_is_reported():
    words = [*STREAM, "algorithm=all_reduce", "algorithm.accumulate=2", "problem.evaluated_samples=4"]
    real = executed(*words, *LOADERS)
    assert_same_bits(real, executed(*words, SIMULATED))
    assert (real.metrics["data/prefetched_mean"], real.metrics["data/stream_samples_max"]) == (8 / 9, SIZE)


@pytest.mark.slow
def test_torchrun_ranks_use_loaders():
    words = [*custom("Augmented"), "algorithm=all_reduce"]
    with world(2):
        real = executed(*words, "hardware=torchrun", "loader.num_workers=1")
    assert_same_bits(real, executed(*words, SIMULATED))
    assert real.metrics["data/prefetched_mean"] == 8 / 9


@pytest.mark.slow
def test_a_users_problem_trains_with_loaders_as_in_plain_pytorch():
    problem = problem_of(EVERYTHING)
    found = by_twinclock(problem, "algorithm=ddp", "algorithm.accumulate=2", *LOADERS, *ADAMW)
    assert_equal(found, by_pytorch(problem, "adamw"))


def test_data_servers_augment_as_workers_do():
    words = [*custom("Augmented"), "algorithm=all_reduce", SIMULATED]
    assert_same_bits(executed(*words), executed(*words, "data=streamed"))


def test_the_seeds_of_augmentation_leave_dropout_alone():
    words = ["algorithm=all_reduce", SIMULATED]
    assert_same_bits(executed(*custom("Plain"), *words), executed(*custom("Plain"), *words, "loader.seed_by=rank"))


class TwoViews(Own):
    views = None

    def loss(self, model, samples):
        (one, labels), (other, _) = self.rows_of(samples), self.rows_of(samples)
        if self.views is not None:
            self.views += [(one - self.data[0][samples]).sum().item(), (other - self.data[0][samples]).sum().item()]
        return self.objective(model(one + other), labels)


@pytest.mark.parametrize("data", ["partitioned", "replicated"])
def test_each_read_of_a_sample_gets_new_augmentation_noise(data, monkeypatch):
    chosen = replace(setup(*SMALL, "algorithm=all_reduce", SIMULATED, f"data={data}", *custom("Plain")))
    problem = problem_of(Architecture(augmented=True), kind=TwoViews)
    assert problem.loss_terms and problem.traits
    program = make_program(replace(chosen, problem=problem))
    monkeypatch.setattr(TwoViews, "views", [])
    assert chosen.machine.execute(program, lambda samples: None).failure is None
    assert len({round(each, 9) for each in problem.views[-36:]}) == 2 * 2 * 9  # views, workers, steps


def saving(*words):
    lasting = "budget.steps=null", "budget.epochs=2", "checkpoint.every_epochs=0.7", "tracking=files"
    return checked(*SMALL, *custom("Augmented"), "algorithm=all_reduce", *lasting, *words)[0]


@pytest.mark.slow
def test_a_run_with_loaders_resumes(tmp_path):
    saved, resumed = saved_and_resumed(saving(*LOADERS), tmp_path)
    assert_same(resumed, saved)
    assert_same(resumed, end_of(saving(SIMULATED), Attempt()))


def test_an_old_checkpoint_resumes_augmentation_from_the_random_stream_of_its_rank(tmp_path, monkeypatch):
    """Earlier versions wrote these, and their augmentations drew from that stream."""
    init, state_dict, executions = IndexSampler.__init__, IndexSampler.state_dict, []

    def as_earlier(self, place, program, *more):
        init(self, place, program, *more)
        executions.append(program.attempt.start)
        self.seed_by = "rank" if program.attempt.start is None else self.seed_by

    monkeypatch.setattr(IndexSampler, "__init__", as_earlier)
    monkeypatch.setattr(IndexSampler, "state_dict", lambda self: without(state_dict(self), "seed_by"))
    assert_same(*saved_and_resumed(saving(SIMULATED), tmp_path))
    assert executions[-1] is not None


def without(mapping, key):
    return {name: value for name, value in mapping.items() if name != key}


@pytest.mark.slow
def test_loaders_do_not_share_the_position_in_an_open_file(tmp_path):
    np.random.default_rng(0).normal(size=(SIZE, FEATURES)).tofile(tmp_path / "rows")
    words = [*custom("Seeking", path=tmp_path / "rows"), "algorithm=all_reduce"]
    assert_same_bits(executed(*words, *LOADERS), executed(*words, SIMULATED))


ENDS = {
    "nothing": "None",
    "raise": f"sample {BAD} of problem.dataset cannot be read",
    "crash": "of worker 0 was killed by signal 9 (SIGKILL): if memory has run out, lower loader.num_workers",
    "hang": "of worker 0 read no batch within hardware.timeout_s=5 s",
    "kill_worker": "was killed by signal 9",
}


@pytest.mark.slow(except_for=["raise"])
@pytest.mark.parametrize("act", ENDS)
def test_no_loader_outlives_its_run_and_a_loader_error_is_reported_in_one_sentence(act, tmp_path):
    one = (
        "algorithm=all_reduce",
        "hardware.num_workers=1",
        "budget.steps=12",
        *["hardware.timeout_s=5"] * (act == "hang"),
    )
    assert ENDS[act] in str(executed(*custom("InLoaders", folder=tmp_path, act=act), *LOADERS, *one).failure)
    pids, deadline_s = [each.name for each in tmp_path.iterdir()], time.monotonic() + PATIENCE_S
    while any(map(is_running, pids)) and time.monotonic() < deadline_s:
        time.sleep(0.01)
    assert len(pids) == 2 and not any(map(is_running, pids))


def is_running(pid):
    return not has_ended(int(pid))


def test_rows_keep_their_values_and_strides_between_processes():
    table, file = torch.arange(4000.0).view(40, 100), RowsFile()
    images = torch.rand(2, 3, 4, 4).to(torch.bfloat16, memory_format=torch.channels_last)
    rows = (table.T, table[:, 1:], images, torch.tensor(True), torch.empty(0, 3), torch.eye(2), table[:, 0])
    file.write(3, "something else")
    file.write(3, rows)
    found = file.read(3, pinned=False)
    file.close()
    torch.testing.assert_close(found[:-1], rows[:-1], rtol=0, atol=0, check_stride=True)
    assert torch.equal(found[-1], rows[-1]) and found[-1].is_contiguous()


def test_waiting_for_data_is_reported_separately(tmp_path):
    words = [*custom("Slow"), "algorithm=sgd", "hardware=cpu", "hardware.num_workers=1"]
    execution = executed(*words)
    execution.timeline(tmp_path / "timeline.gz")
    events = json.loads(gzip.decompress((tmp_path / "timeline.gz").read_bytes()))["traceEvents"]
    waits = [each["dur"] * 1e-6 for each in events if each["name"] == "wait for data"]
    assert len(waits) == 9 and sum(waits) == pytest.approx(execution.workers[0].data_s, abs=1e-7)  # whole nanoseconds
    shares = _summarize_fractions(execution.workers, execution.run_s)
    assert sum(shares.values()) == pytest.approx(1) and shares["perf/idle_frac"] == pytest.approx(0)
    assert shares["perf/data_frac"] > 0 and "waiting for data" in time_fractions({"perf/data_frac": 0.5})
    assert "loader.num_workers=2" in advise_on_loading(setup(*SMALL, *words), {"perf/data_frac": 0.5})["data/advice"]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("algorithm=parameter_server", "takes whichever batch is next"),
        ("algorithm=federated algorithm.num_clients=2", "chooses its samples itself"),
        ("algorithm=ddp data=streamed", "data servers read"),
        ("algorithm=ddp loader.num_workers=0 loader.prefetch_factor=4", "set loader.num_workers too"),
    ],
)
def test_a_setting_without_effect_gets_a_note(words, reason):
    usual = [*SMALL, "budget.steps=null", "budget.epochs=1", *custom("Plain"), SIMULATED, "loader.num_workers=2"]
    assert any(reason in note for note in checked(*usual, *words.split())[1])


def test_loaders_cannot_draw_from_the_stream_of_a_rank():
    with pytest.raises(UserError, match=r"loader\.num_workers must be 0 with loader\.seed_by=rank"):
        setup("loader.num_workers=1", "loader.seed_by=rank")
