"""A small model on the clock of a large one. The judge of times is the large model's own run with fake tensors."""

import json
from dataclasses import dataclass, replace

import pytest
import torch
import torch.distributed as dist
from commands import command
from composed import checked, execution, setup

from harness.compare.plots.catalogue import drawn
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.text.answer import answer
from harness.core.checkpoints.attempt import Attempt
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.runner.baselines.origin import run_key
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from twinclock import OuterAlgorithm

LARGE = ("timed_as=transformer_8b", "timed_as.layers=2", "timed_as.vocabulary=4096", "timed_as.context=4096")
SITES = ("hardware=sim_sites", "hardware.network.devices_per_host=1", "hardware.num_workers=2")
SMALL = ("problem=digits_mlp", "tracking=none", "budget.observations=1", "algorithm.learning_rate=0.001")
LINK = ("hardware.network.site_bandwidth_bytes_per_s=1e10", "hardware.network.site_latency_s=1e-3")
RUN = (*LARGE, *SITES, *LINK, *SMALL)
FSDP = "algorithm/inner=fsdp hardware.network.devices_per_host=2 hardware.num_workers=4"
CASES = {
    "ddp": "algorithm=ddp",
    "all_reduce": "algorithm=all_reduce algorithm/compression=sign",
    "fsdp": "algorithm=fsdp",
    "pipeline": "algorithm=pipeline algorithm.batch_size=8 problem=transformer",
    "diloco": "algorithm=diloco algorithm.period=2 algorithm/compression=power_sgd",
    "diloco over fsdp": f"algorithm=diloco algorithm.period=2 {FSDP}",
    "buckets": "algorithm=diloco algorithm.period=4 algorithm/compression=float4 timed_as.layers=10",
    "streaming": "algorithm=streaming_diloco algorithm.period=4",
    "streaming over fsdp": f"algorithm=streaming_diloco algorithm.period=4 {FSDP}",
    "gossip": "algorithm=gossip",
    "gossip with a straggler": "algorithm=gossip hardware.stragglers={1:3.0}",
    "server with a straggler": "algorithm=parameter_server hardware.stragglers={1:20.0} algorithm/compression=top_k",
    "overlapped pushes": "algorithm=parameter_server algorithm.push_buckets=6 algorithm.consistency=synchronous "
    "algorithm.servers_on=worker_hosts algorithm.num_servers=2",
    "overlapped groups": "algorithm=parameter_server algorithm.push_buckets=6 algorithm.servers_on=own_hosts "
    + FSDP.replace("fsdp", "all_reduce"),
    "rare pulls": "algorithm=parameter_server algorithm.pull_every=2 algorithm.push_buckets=3",
    "ad_psgd": "algorithm=ad_psgd",
}


@pytest.mark.slow(except_for=["server with a straggler"])
@pytest.mark.parametrize("name", CASES)
def test_timed_as_reports_the_times_bytes_and_staleness_of_the_large_model(name):
    timed = setup(*RUN, *CASES[name].split(), "budget.steps=8")
    program = make_program(timed)
    samples = program.budget_samples
    large = replace(program.timed_as, budget_samples=samples, milestones=[samples], most_samples=samples)
    ours, own = (timed.machine.execute(each, lambda samples: None) for each in (program, large))
    assert ours.failure is None and own.failure is None
    assert ours.run_s == pytest.approx(own.run_s, rel=0.03)  # the measured steps agree within 1%
    assert [each.sent_bytes for each in ours.workers] == [each.sent_bytes for each in own.workers]
    assert ours.metrics.get("async/staleness_mean") == own.metrics.get("async/staleness_mean")
    assert ours.workers[0].device_peak_bytes == pytest.approx(own.metrics["predicted/peak_memory_bytes_max"], rel=0.25)


@pytest.mark.slow(except_for=["streaming"])
@pytest.mark.parametrize("name", ["fsdp", "streaming", "diloco over fsdp"])
def test_timed_as_does_not_change_the_training_of_the_small_model(name):
    run = (*SITES, *LINK, *SMALL, *CASES[name].split(), "budget.steps=8", "algorithm.batch_size=1")
    timed, plain = (
        sorted(execution(*large, *run).observations, key=lambda seen: seen.member or 0) for large in (LARGE, ())
    )
    assert timed and all(torch.equal(a.parameters, b.parameters) for a, b in zip(timed, plain, strict=True))


@dataclass(frozen=True)
class PerTensor(OuterAlgorithm):
    synchronous = decentralised = True

    def train(self, worker, problem):
        replica = self.replica(worker, problem)
        for batch in replica.batches():
            replica.train(batch)
            for tensor in replica.weights.split(replica.weights.read()):
                dist.all_reduce(tensor)
            replica.observe(batch)


@pytest.mark.slow
def test_messages_that_cannot_be_matched_are_refused():
    timed = replace(setup(*RUN, "algorithm=local_sgd", "budget.steps=4"), algorithm=PerTensor(1e-3, 1))
    failure = timed.machine.execute(make_program(timed), lambda samples: None).failure
    assert "PerTensor.train communicates 4 times in a step" in str(failure)


@pytest.mark.slow
def test_a_run_that_resumes_within_a_period_sends_the_fragments_that_are_due(tmp_path):
    saving = "tracking=files", f"checkpoint.every_epochs={9.5 / 1438}", "algorithm.delay=0"
    timed = setup(*RUN, *CASES["streaming"].split(), *saving, "algorithm.period=8", "budget.steps=9")
    (folder := CheckpointFolder(tmp_path)).path.mkdir()

    def sent_bytes(attempt):
        execution = timed.machine.execute(replace(make_program(timed), attempt=attempt), lambda samples: None)
        return execution.workers[0].sent_bytes

    both = sent_bytes(first := Attempt(timed.settings.checkpoint, folder))
    assert folder.latest().updates == 5  # the first fragment was due after step 4, and the second is after step 8
    only_first = execution(
        *RUN, *CASES["streaming"].split(), "algorithm.delay=0", "algorithm.period=8", "budget.steps=5"
    )
    assert sent_bytes(replace(first, start=folder.latest())) == both - only_first.workers[0].sent_bytes != both / 2


def test_snapshots_do_not_wait_for_an_average_in_flight():
    run = (*RUN, *CASES["streaming"].split(), "budget.steps=8")
    assert execution(*run, "budget.observations=8").run_s == pytest.approx(execution(*run).run_s, rel=1e-3)  # launches


@pytest.mark.slow
def test_a_slower_site_slows_collectives_inside_a_step_unless_it_changes_later():
    usual = execution(*RUN, "algorithm=fsdp", "budget.steps=1")
    changes = "++hardware.network.changes={site1.up: {%d: 0.1}}"
    assert execution(*RUN, "algorithm=fsdp", "budget.steps=1", changes % 0).run_s > 5 * usual.run_s
    assert "only at time 0" in str(execution(*RUN, "algorithm=fsdp", "budget.steps=1", changes % 1).failure)


def test_a_timed_as_run_is_neither_paired_with_a_plain_run_nor_reused_as_one():
    run = ("algorithm=fsdp", *SITES, *SMALL, "problem.minibatch_size=1")
    setups = [setup(*large, *run) for large in ((), LARGE, (*LARGE, "timed_as.layers=3"))]
    infos = [describe_run(each, {}, None) for each in setups]
    assert len({*map(run_key, setups)}) == len({i.pair_id for i in infos}) == len({i.problem_id for i in infos}) == 3


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ("algorithm=fsdp hardware=cpu", "needs a simulated clock, and hardware=cpu is real"),
        ("algorithm=fsdp hardware=sim_dgx problem=transformer_8b", "needs a problem that trains"),
        ("algorithm=fsdp hardware=sim_dgx timed_as.layers=0", "timed_as.layers must be"),
        ("algorithm=streaming_diloco hardware=sim_dgx algorithm.fragments=3", "into 2 parts and timed_as=.* into 3"),
    ],
)
def test_a_mistake_in_timed_as_is_refused_in_one_sentence(given, words):
    with pytest.raises(UserError, match=words):
        checked(*LARGE, *SMALL, *given.split())


@pytest.mark.slow
def test_every_output_says_which_model_the_loss_belongs_to_and_what_does_not_fit(tmp_path):
    def run(memory_bytes):
        more = "algorithm=fsdp", "algorithm/optimizer=adamw", "budget.steps=4", "timed_as.context=128"
        memory = f"hardware.compute.memory_bytes={memory_bytes}"
        return command(*RUN, *more, "tracking=files", memory, runs_dir=tmp_path / memory_bytes)

    assert "timed_as=transformer_8b: out of modelled memory" in run("1e9").stderr
    assert "the sequential baseline does not fit" in run("4.2e9").stdout
    note = "the loss is that of the small model, digits_mlp"
    assert note in run("8e10").stdout
    (found,), _ = read_runs([tmp_path / "8e10"])
    assert note in found.summary["timed_as/note"] and note in json.dumps(found.manifest["notices"])
    assert "timed_as=transformer_8b" in found.summary["speedup/baseline_name"]
    (table,) = tables([found])
    assert table.problem == "digits_mlp timed as transformer_8b" and note in dict(answer(table))["timed as"]
    titles = [figure.layout.title.text.replace("<br>", " ") for _, figure in drawn(table)]
    assert titles and all("timed as transformer_8b" in each for each in titles)
