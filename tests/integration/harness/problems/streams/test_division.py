"""Workers that read their own shares of a stream get each sample once a pass, and resume where they were."""

import gc
import itertools
from dataclasses import replace

import divided_streams
import own_streams
import plain_loop
import pytest
import torch
from composed import options
from divided_streams import FILES, open_share, read_first_pass, read_with_resumes
from extras import needs
from lasting import admitted, outcome_of
from own_models import assert_equal
from small_runs import NATIVE, UNTRAINED
from stream_runs import NEEDS, REFUSED, REPLICAS, composed, executed, weights
from torch.utils.data import default_collate

from harness.core.checkpoints.attempt import Attempt
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.problems.streams.stream import Stream
from harness.runner.program.making import make_program

SEEDED = ["Files", "OnlyLoaders", "ByEnvironment", "WithEpochs", "OwnGenerator", "Stateful", "StatefulIterator"]
SEEDED += ["CountsEpochs"]
STOPS = [1, 3, 6, 8, 9, 14, 16, 21, 30, 45]  # inside of batches, between them, and at the ends of passes
SAVING = "problem.epoch_samples=36", "checkpoint.every_epochs=1", "tracking=files"


def stream_of(kind):
    return Stream(getattr(divided_streams, kind), "stream", 0, 30)


def sharded(kind, algorithm, *more):
    return composed("Endless", algorithm, f"problem.dataset=divided_streams.{kind}", "data=sharded", *more)


def read_all_shares(stream, **how):
    return [each for index in range(2) for each in read_first_pass(open_share(stream, index, **how))]


@pytest.mark.parametrize("loaders", [0, 3])
@pytest.mark.parametrize("kind", [*SEEDED, "Unseeded"])
def test_the_shares_have_each_sample_once(kind, loaders):
    assert sorted(map(int, read_all_shares(stream_of(kind), loaders=loaders))) == [*range(30)]


def test_loaders_take_turns_with_a_batch_until_all_have_ended():
    assert open_share(stream_of("Files"), 1, loaders=2).read(range(10)) == [7, 8, 9, 21, 22, 23, 10, 11, 7, 8]


@pytest.mark.parametrize(("loaders", "batch_size"), [(0, 1), (2, 3)])
@pytest.mark.parametrize("kind", SEEDED)
def test_a_resumed_share_has_the_samples_of_an_uninterrupted_one(kind, loaders, batch_size):
    stream = stream_of(kind)
    how = {"loaders": loaders, "batch_size": batch_size}
    assert read_with_resumes(stream, STOPS, **how) == open_share(stream, 1, **how).read(range(STOPS[-1]))


def test_a_resume_by_state_reads_one_sample_again_and_the_next_batch():
    stream = stream_of("Stateful")
    share = open_share(stream, 1)
    share.read([200])
    before = divided_streams.Stateful.reads
    open_share(stream, 1).load_state_dict(share.state_dict())
    assert divided_streams.Stateful.reads - before <= 1 + 3
    with pytest.raises(UserError, match="goes back"):
        share.read([0])
    with pytest.raises(UserError, match=r"share 1 of 2 .* share 1 of 3 .*weights.load"):
        open_share(stream, 1, shares=3).load_state_dict(share.state_dict())


def test_copies_that_differ_by_chance_are_not_taken_for_shares():
    starts = itertools.repeat(0)
    stream = Stream(lambda: itertools.count(next(starts)), "stream", 0, 32)
    assert stream.is_repeatable
    starts = itertools.count()
    with pytest.raises(UserError, match="does not divide itself"):
        stream.divide(2, 2, 0)


def test_augmentation_by_the_global_generators_is_told_from_a_shuffle_of_files():
    assert [stream_of(kind).divide(2, 2, 0).draws for kind in ("Stateful", "Shuffled")] == [True, False]


def test_an_unseeded_share_resumes_with_a_new_pass():
    assert sorted(read_with_resumes(stream_of("Unseeded"), [3, 11])[3:]) == [*FILES[1], *FILES[3]]


LAYOUTS = itertools.product(["ddp", "fsdp", "pipeline", "tensor_parallel"], ["sim_ethernet"])


@pytest.mark.slow(except_for=["ddp-sim_ethernet", "pipeline-sim_ethernet", "pipeline-cpu"])
@pytest.mark.parametrize(
    ("algorithm", "hardware"),
    [
        *[*LAYOUTS, ("fsdp", "cpu")],
        ("pipeline", "cpu"),
    ],
)
def test_uneven_shares_give_the_weights_of_a_plain_loop(algorithm, hardware):
    size = REPLICAS[algorithm]
    shares = [itertools.cycle(itertools.chain(*FILES[rank::size])) for rank in range(size)]
    steps = [[own_streams.sample(next(share)) for share in shares for _ in range(12 // size)] for _ in range(5)]
    torch.manual_seed(0)
    expected = plain_loop.train(own_streams.model(), map(default_collate, steps), "sgd", own_streams.LEARNING_RATE)
    assert_equal(weights(sharded("Samples", algorithm, f"hardware={hardware}")[0]), expected)


@pytest.mark.slow(except_for=["sim_ethernet"])
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_resumed_run_with_loaders_has_the_weights_of_an_uninterrupted_simulation(hardware, tmp_path):
    setup = sharded("StatefulSamples", "all_reduce", f"hardware={hardware}", "loader.num_workers=2", *SAVING)[0]
    folder = CheckpointFolder(tmp_path)
    folder.path.mkdir()
    admitted(setup, tmp_path)
    first = Attempt(setup.settings.checkpoint, folder)
    weights(setup, attempt=first)
    assert folder.latest().samples == 36
    expected = weights(sharded("StatefulSamples", "all_reduce", "loader.num_workers=2")[0])
    assert_equal(weights(setup, attempt=replace(first, start=folder.latest())), expected)


@pytest.mark.parametrize("change", ["hardware.num_workers=3", "loader.num_workers=2"])
def test_a_resume_needs_the_same_readers(change, tmp_path):
    setup, notes = sharded("Samples", "all_reduce", *SAVING)
    assert any("has no state_dict" in note for note in notes)
    admitted(setup, tmp_path)
    with pytest.raises(UserError, match=r"who reads the stream.*num_workers was.*weights.load"):
        admitted(sharded("Samples", "all_reduce", *SAVING, change)[0], tmp_path)


def test_an_unseeded_stream_is_divided_without_a_setting_and_the_run_says_what_follows(tmp_path):
    setup, notes = sharded("UnseededSamples", "all_reduce", "data=partitioned", "loader.num_workers=2")
    for words in ("depend on the numbers of workers", "has no seed", "only one loader"):
        assert words in " ".join(notes)
    summary = outcome_of(setup, tmp_path).summary
    assert summary["progress/sample"] == 60
    assert "after 15 samples on average and 22 at most" in summary["run/warning"]


def test_an_unseeded_stream_that_does_not_divide_itself_trains_on_one_worker():
    setup = composed("Endless", "sgd", "++problem.dataset={_target_:own_streams.OwnGenerator,seed:null}")[0]
    assert executed(setup).observations[-1].samples == 60


def test_the_ranks_of_a_replica_need_a_seeded_stream():
    with pytest.raises(UserError, match=r"need equal samples.*seed"):
        sharded("UnseededSamples", "pipeline")


def test_an_empty_share_is_named_before_the_run_or_ends_it():
    with pytest.raises(UserError, match="no sample for rank 5 of 6"):
        stream_of("Files").divide(6, 6, 0)
    assert "no sample for rank 1 of 3" in str(executed(sharded("Gap", "ddp")[0]).failure)


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted({*options("algorithm")} - {*UNTRAINED, *REFUSED}))
def test_every_algorithm_trains_on_its_shares(name, monkeypatch):
    more = ["hardware=sim_numa2"] * (name in NATIVE) + [NEEDS["tensor_parallel"], "algorithm.batch_size=8"]
    monkeypatch.setattr("harness.problems.streams.stream._WINDOW_SAMPLES", 1)
    setup = sharded("StatefulSamples", name, *more, "budget.steps=12")[0]
    budget = make_program(setup).budget_samples
    before = divided_streams.Stateful.reads
    execution = executed(setup)
    assert execution.failure is None and execution.observations[-1].samples == budget
    assert divided_streams.Stateful.reads - before >= budget


@pytest.mark.slow(except_for=["split_by_node", "resampled"])
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # WebDataset leaves the closing of its files to Python
@pytest.mark.parametrize("kind", ["usual", "split_by_node", "no_splitter", "resampled"])
@needs("webdataset")
def test_a_webdataset_is_divided_seeded_and_resumed(kind, tmp_path):
    import webdataset

    gc.freeze()  # so that the collection searches only newer objects
    for index, file in enumerate(FILES):
        with webdataset.TarWriter(f"{tmp_path}/{index}.tar") as writer:
            for number in file:
                writer.write({"__key__": str(number), "cls": number})
    how = {
        "usual": {},
        "split_by_node": {"nodesplitter": webdataset.split_by_node, "detshuffle": True},
        "no_splitter": {"nodesplitter": None},
        "resampled": {"resampled": True, "shardshuffle": False},
    }[kind]

    def make():
        shards = webdataset.WebDataset(f"{tmp_path}/{{0..4}}.tar", **{"shardshuffle": 5} | how)
        return shards.shuffle(4).map(lambda sample: int(sample["cls"]))

    stream = Stream(make, "stream", 0, 30)
    assert stream.is_unseeded and stream.is_repeatable
    whole = open_share(stream, 1, loaders=3).read(range(45))
    resumed = read_with_resumes(stream, [21, 45], loaders=3)
    if kind == "resampled":
        assert whole[:21] == resumed[:21] != resumed[21:42]
        assert whole != open_share(stream, 0, loaders=3).read(range(45))
    else:
        assert resumed == whole
        assert sorted(read_all_shares(stream, loaders=3)) == [*range(30)]
    del stream
    gc.collect()


@pytest.mark.slow(except_for=["split", "shuffled"])
@pytest.mark.parametrize("kind", ["usual", "split", "shuffled"])
@needs("datasets")
def test_a_stream_of_datasets_is_divided_and_resumed_by_its_state(kind):
    from datasets import Dataset
    from datasets.distributed import split_dataset_by_node

    size = 320 if kind == "shuffled" else 32

    def make():
        rows = Dataset.from_dict({"number": range(size)}).to_iterable_dataset(4)
        if kind == "split":
            return split_dataset_by_node(rows, torch.distributed.get_rank(), torch.distributed.get_world_size())
        return rows.shuffle(seed=1, buffer_size=4) if kind == "shuffled" else rows

    stream = Stream(make, "stream", 0, 32)
    division = stream.divide(2, 2, 2)
    assert division.resuming == "state" and division.loses_buffer == (kind == "shuffled")
    assert division.undivided_files == 0 and stream.divide(3, 3, 0).undivided_files == 4
    assert sorted(row["number"] for row in read_all_shares(stream, loaders=2)) == [*range(size)]
    if kind == "shuffled":  # the state of `datasets` lacks the shuffle buffer, so samples are left out
        resumed = read_with_resumes(stream, [12, 45], loaders=2)
        assert len({row["number"] for row in resumed}) == len(resumed)
    else:
        assert read_with_resumes(stream, STOPS, loaders=2) == open_share(stream, 1, loaders=2).read(range(45))
