"""Iterable datasets train as a plain loop over their DataLoader does, on any number of ranks."""

import itertools
import pickle
import weakref
from collections import Counter
from dataclasses import replace

import own_streams
import pytest
import torch
from composed import options, setup
from hypothesis import given, settings
from hypothesis import strategies as st
from lasting import admitted, outcome_of
from own_models import assert_equal
from own_streams import GLOBAL_BATCH, LENGTH, STEPS, by_pytorch, sample
from small_runs import NATIVE, UNTRAINED
from stream_runs import NEEDS, REFUSED, WORKERS, composed, executed, weights

from harness.api.objects import as_settings
from harness.core.checkpoints.attempt import Attempt
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.problems.streams import stream as streams
from harness.problems.streams.stream import Stream
from harness.problems.users.custom.supervised import Supervised
from harness.runner.baselines.setups import keep_one_worker
from harness.runner.program.making import make_program

SAME_AS = {"UsedUp": "Finite", "NeedsGroup": "Endless", "generator": "Endless"}  # a plain loop cannot read these
KINDS = ["Endless", "Finite", "Sized", "OwnGenerator", "GlobalGenerators", "ByRank", *SAME_AS, "Unlabelled"]


def expected(kind, steps=STEPS):
    return by_pytorch(getattr(own_streams, SAME_AS.get(kind, kind)), steps)


CHOSEN = [*zip(KINDS, itertools.cycle(["ddp", "sgd", "fsdp", "tensor_parallel", "pipeline", "ddp"]))]


@pytest.mark.slow(except_for=["Finite-sgd", "UsedUp-ddp", "NeedsGroup-sgd"])
@pytest.mark.parametrize(("kind", "algorithm"), [*itertools.product(KINDS, WORKERS)])
def test_a_streamed_dataset_gives_the_weights_of_a_plain_loop(kind, algorithm):
    assert_equal(weights(composed(kind, algorithm)[0]), expected(kind))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "algorithm"),
    [("ByRank", "fsdp"), ("GlobalGenerators", "pipeline"), ("NeedsGroup", "tensor_parallel"), ("Sized", "ddp")],
)
def test_real_workers_have_the_weights_of_a_plain_loop(kind, algorithm):
    sizes = ["hardware.num_workers=2", "algorithm.batch_size=6"] * (algorithm == "ddp")
    assert_equal(weights(composed(kind, algorithm, "hardware=cpu", *sizes)[0]), expected(kind))


@pytest.mark.slow(except_for=["sim_ethernet"])
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_resumed_run_continues_at_the_saved_position_of_the_stream(hardware, tmp_path):
    saving = f"hardware={hardware}", "problem.epoch_samples=36", "checkpoint.every_epochs=1", "tracking=files"
    setup, folder = composed("GlobalGenerators", "fsdp", *saving)[0], CheckpointFolder(tmp_path)
    folder.path.mkdir()
    admitted(setup, tmp_path)
    weights(setup, attempt=(first := Attempt(setup.settings.checkpoint, folder)))
    assert folder.latest().samples == 36
    found = weights(composed("GlobalGenerators", "fsdp", *saving)[0], attempt=replace(first, start=folder.latest()))
    assert_equal(found, expected("GlobalGenerators"))


def test_a_budget_in_epochs_counts_passes_of_a_stream_with_a_length():
    setup, notes = composed("Sized", "ddp", "budget.steps=null", "budget.epochs=2")
    assert not any("stream" in note for note in notes)
    assert_equal(weights(setup), expected("Sized", 2 * LENGTH // GLOBAL_BATCH))


def test_the_baseline_reads_the_same_samples():
    setup = keep_one_worker(composed("Endless")[0])
    assert_equal(weights(replace(setup, algorithm=replace(setup.algorithm, batch_size=12))), expected("Endless"))


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted({*options("algorithm")} - {*UNTRAINED}))
def test_every_algorithm_spends_its_budget_on_a_stream_or_is_refused(name):
    more = ["hardware=sim_numa2"] * (name in NATIVE) + [NEEDS["tensor_parallel"], "algorithm.batch_size=8"]
    if name in REFUSED:
        with pytest.raises(UserError):
            composed("ByRank", name, *more)
        return
    setup = composed("ByRank", name, *more)[0]
    execution = executed(setup)
    assert execution.failure is None and execution.observations[-1].samples == make_program(setup).budget_samples


UNEVEN = ["local_sgd algorithm.period=8", "parameter_server", "hogwild hardware=sim_numa2", "ad_psgd", "pipedream"]


@pytest.mark.slow(except_for=["local_sgd algorithm.period=8", "parameter_server"])
@pytest.mark.parametrize("algorithm", UNEVEN)
def test_workers_that_drift_apart_train_on_each_sample_once(algorithm, monkeypatch):
    name, *more = algorithm.split()
    monkeypatch.setattr(streams, "_WINDOW_SAMPLES", 1)
    setup = composed("ByRank", name, *more, "budget.steps=16", "hardware.stragglers={1:5.0}")[0]
    seen, gather = Counter(), Supervised.gather

    def noting(problem, samples):
        rows = gather(problem, samples)
        if len(samples) == 6:  # dry runs have other sizes
            assert torch.equal(rows[0], torch.stack([sample(each)[0] for each in samples.tolist()]))
            seen.update(samples.tolist())
        return rows

    monkeypatch.setattr(Supervised, "gather", noting)
    weights(setup)
    assert sorted(seen) == [*range(make_program(setup).budget_samples)] and len({*seen.values()}) == 1


@settings(max_examples=15, deadline=None)
@given(st.lists(st.lists(st.integers(0, 120), min_size=1, max_size=4), max_size=8))
def test_reads_in_any_order_return_the_samples_at_their_positions(reads):
    stream, dataset = Stream(own_streams.OwnGenerator, "stream", 0, 5), own_streams.OwnGenerator()
    stream._kept, whole = 3, [each[0][0] for _ in range(6) for each in dataset]
    assert len(stream) == 5
    for positions in reads:
        assert [each[0][0] for each in stream.__getitems__(positions)] == [whole[each] for each in positions]


def test_memory_is_bounded_and_each_sample_is_read_once(monkeypatch):
    alive, made = weakref.WeakSet(), itertools.count()

    class Watched:
        def __iter__(self):
            for _ in made:
                alive.add(each := torch.zeros(2**10, dtype=torch.uint8))
                yield each

    monkeypatch.setattr(streams, "_WINDOW_BYTES", 2**16)
    stream = Stream(Watched, "stream", 0, 10)
    for start in range(0, 2000, 20):
        for own in (start + 10, start):  # the second of two ranks comes first
            stream.__getitems__(range(own, own + 10))
        assert len(alive) <= 64
    assert next(made) <= 2000 + streams._COMPARED + 64


def test_a_sample_that_was_read_ahead_fails_only_when_it_is_needed(monkeypatch):
    monkeypatch.setattr("harness.problems.streams.cursor._AHEAD_S", 60.0)
    stream = Stream(own_streams.Broken, "stream", 0, 1)
    assert [stream[each][1] for each in (35, 36)] == [3, 0]
    for _ in range(2):
        with pytest.raises(UserError, match="sample 37 of stream"):
            stream.skip_to(38)


def test_reading_leaves_the_random_generators_and_torchruns_rank_unchanged(monkeypatch):
    monkeypatch.setenv("RANK", "1")
    monkeypatch.setenv("WORLD_SIZE", "2")
    state = torch.get_rng_state()
    Stream(own_streams.GlobalGenerators, "stream", 0, 1).skip_to(3)
    stream = pickle.loads(pickle.dumps(Stream(own_streams.ByEnvironment, "stream", 0, 1)))
    assert [label for _, label in stream.__getitems__([0, 1, 2])] == [0, 1, 2]
    assert torch.equal(state, torch.get_rng_state()) and own_streams.os.environ["RANK"] == "1"
    assert not torch.distributed.is_initialized()


def test_a_run_reports_the_size_of_an_epoch_and_the_end_of_its_stream(tmp_path):
    setup, notes = composed("Finite", "fsdp")
    assert any("count 10,000 samples as an epoch" in note for note in notes)
    summary = outcome_of(setup, tmp_path).summary
    assert "ended after 24 of the run's 60 samples" in summary["run/warning"]
    summary = outcome_of(composed("Finite", "fsdp", "problem.epoch_samples=24")[0], tmp_path).summary
    assert summary["progress/epoch"] == 2.5 and "ended" not in summary.get("run/warning", "")


@pytest.mark.parametrize("kind", ["FileOfRank", "ByRank"])
def test_a_stream_that_may_be_one_shard_gets_a_warning(kind):
    assert any("what rank 0 gets" in note for note in composed(kind, "sgd")[1]) == (kind == "FileOfRank")


@pytest.mark.parametrize(("lengths", "samples"), [([5], 20), ([2, 9, 4], 20), ([1, 1, 50], 6)])
def test_a_budget_in_tokens_counts_the_tokens_of_the_samples(lengths, samples):
    own = [f"++problem.dataset={{_target_:own_streams.Sentences,lengths:{lengths}}}", "budget.steps=null"]
    own += ["++problem.model={_target_:torch.nn.EmbeddingBag,num_embeddings:4,embedding_dim:4}"]
    setup = composed("Endless", "sgd", *own, "problem.collate_fn=own_streams.padded", "budget.tokens=98")[0]
    assert executed(setup).observations[-1].samples == samples


@pytest.mark.parametrize(
    ("kind", "more", "words"),
    [
        ("Endless", "budget.steps=null", "budget.epochs=10 needs a length.*set budget.steps or budget.tokens"),
        ("Finite", "budget.epochs=1", "or problem.epoch_samples=24"),
        ("Endless", "budget.tokens=100", "budget.tokens must be null"),
        ("Sized", "data=sharded", "does not divide itself.*use data=partitioned"),
        ("Sized", "data=replicated", "data=replicated chooses"),
        ("Sized", "algorithm=federated", "algorithm=federated picks its samples itself.*map-style"),
        ("Sized", "algorithm=svrg hardware=sim_numa2", "algorithm=svrg needs the same samples"),
        ("Endless", "algorithm=sgld hardware=sim_numa2", "set problem.epoch_samples"),
        ("Empty", "", "problem.dataset yields no sample"),
        ("Broken", "problem.evaluated_samples=40", r"sample 37 of problem.dataset .*own_streams.py line \d+: image"),
        ("Endless", "++problem.dataset={_target_:own_streams.OwnGenerator,seed:null}", "differs each time.*seed"),
    ],
)
def test_a_refusal_names_the_fix(kind, more, words):
    name = more.split()[0].removeprefix("algorithm=") if more.startswith("algorithm=") else "ddp"
    with pytest.raises(UserError, match=words):
        composed(kind, name, *more.split()[name != "ddp" :])


@pytest.mark.parametrize(
    ("kind", "hardware", "words"),
    [
        ("Broken", "sim_ethernet", "sample 37 of problem.dataset cannot be read"),
        pytest.param("Broken", "cpu", "sample 37 of problem.dataset cannot be read", marks=pytest.mark.slow),
        pytest.param("ByProcess", "cpu", "sample 0 of problem.dataset differs", marks=pytest.mark.slow),
    ],
)
def test_a_workers_error_names_the_sample(kind, hardware, words):
    failure = executed(composed(kind, "fsdp", f"hardware={hardware}")[0]).failure
    assert isinstance(failure, UserError) and words in str(failure)


def test_a_generator_function_may_be_given_as_an_object(tmp_path):
    def samples():
        for position in range(40):
            yield torch.full((2,), float(position)), position % 2

    problem = setup(
        *as_settings({"model": torch.nn.Linear(2, 2), "dataset": samples}, tmp_path),
        "algorithm=sgd",
        "hardware=sim_cpu",
        "budget.steps=2",
    ).problem
    assert problem.gather(torch.tensor([3, 7]))[0][:, 0].tolist() == [3, 7]
