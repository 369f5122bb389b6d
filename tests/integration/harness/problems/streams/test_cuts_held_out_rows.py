"""Rows that a stream holds out by their position are never trained on, whoever reads it and in whichever pass."""

import gc

import pytest
from divided_streams import open_share, read_first_pass, read_with_resumes
from extras import needs

from harness.errors import UserError
from harness.problems.streams import libraries
from harness.problems.streams.stream import Stream

STOPS = [1, 4, 6, 14, 16, 21, 45]


def make_rows(start=0):
    from datasets import Dataset

    return Dataset.from_dict({"number": range(start, start + 32)}).to_iterable_dataset(4)


def concatenate(*streams):
    from datasets import concatenate_datasets

    return concatenate_datasets([*streams])


def split_by_files(rows):
    import torch.distributed as dist
    from datasets.distributed import split_dataset_by_node

    return split_dataset_by_node(rows, dist.get_rank(), dist.get_world_size(), strategy="shards")


def list_numbers(rows):
    return [row["number"] for row in rows]


CUTS = {
    "skip": lambda: make_rows().skip(8),
    "take": lambda: make_rows().take(20),
    "shuffled_before": lambda: make_rows().shuffle(seed=1, buffer_size=8).skip(8),
    "shuffled_after": lambda: make_rows().skip(8).shuffle(seed=1, buffer_size=8),
    "mapped": lambda: make_rows().skip(8).map(dict),
    "concatenated": lambda: concatenate(make_rows().skip(8), make_rows(100)),
    "filtered": lambda: make_rows().filter(lambda row, index: index % 5 > 0, with_indices=True),
    "split": lambda: split_by_files(make_rows().skip(8)),
}


@pytest.mark.slow(except_for=["shuffled_before", "concatenated", "filtered"])
@pytest.mark.parametrize("kind", CUTS)
@needs("datasets")
def test_every_pass_has_exactly_the_rows_of_the_undivided_stream(kind):
    wanted = sorted(list_numbers(CUTS["skip" if kind == "split" else kind]()))
    gc.freeze()  # so that the collection searches only newer objects
    stream = Stream(CUTS[kind], "stream", 0, 4)
    size = len(wanted)
    assert sorted(list_numbers(stream.__getitems__(range(size, 2 * size)))) == wanted
    for shares, loaders in ((2, 0), (1, 2), (2, 2)):
        passes = [], []
        for index in range(shares):
            share = open_share(stream, index, shares, loaders)
            first = read_first_pass(share)
            passes[0].extend(first)
            passes[1].extend(share.read(range(len(first), 2 * len(first))))
        assert [sorted(list_numbers(each)) for each in passes] == [wanted, wanted]
    assert stream.divide(2, 2, 0).has_cut
    if kind == "shuffled_before":  # its unfinished iterators have threads
        del stream, share
        gc.collect()


@needs("datasets")
def test_a_shuffle_after_the_cut_gives_the_orders_of_a_plain_loop():
    rows = CUTS["shuffled_after"]()
    plain = list_numbers(rows)
    rows.set_epoch(1)
    plain += list_numbers(rows)
    assert list_numbers(Stream(CUTS["shuffled_after"], "stream", 0, 4).__getitems__(range(48))) == plain
    assert plain[:24] != plain[24:]


@pytest.mark.slow(except_for=["concatenated", "uncut"])
@pytest.mark.parametrize("kind", ["skip", "concatenated", "uncut"])
@needs("datasets")
def test_cut_and_concatenated_streams_resume_with_loaders(kind):
    stream = Stream(CUTS.get(kind, lambda: concatenate(make_rows(), make_rows(100).map(dict))), "stream", 0, 4)
    assert read_with_resumes(stream, STOPS, loaders=2) == open_share(stream, 1, loaders=2).read(range(STOPS[-1]))


@needs("datasets")
def test_a_state_of_an_earlier_version_ends_its_pass_as_it_began(monkeypatch):
    stream = Stream(CUTS["skip"], "stream", 0, 4)
    with monkeypatch.context() as earlier:
        earlier.setattr(libraries, "has_cut", lambda rows: False)
        share = open_share(stream, 1)
        share.read(range(6))
        state = share.state_dict()
        rest = share.read(range(6, 12))
    del state["parts"][0]["saved"]["fixes_cuts"]
    resumed = open_share(stream, 1)
    resumed.load_state_dict(state)
    assert resumed.read(range(6, 12)) == rest
    assert list_numbers(resumed.read(range(12, 24))) == [*range(9, 32, 2)]


@needs("datasets")
def test_a_state_that_does_not_fit_is_not_blamed_on_the_files():
    share = open_share(Stream(CUTS["skip"], "stream", 0, 4), 1)
    share.read(range(6))
    with pytest.raises(UserError, match=r"share 1 of stream cannot go back to .* checkpoint.*weights.load"):
        open_share(Stream(make_rows, "stream", 0, 4), 1).load_state_dict(share.state_dict())


@needs("webdataset")
def test_the_slice_of_a_webdataset_is_noticed():
    import webdataset

    pipeline = webdataset.DataPipeline(lambda: range(9), webdataset.slice(2, None))
    assert libraries.has_slice(libraries.SeededWebDataset(pipeline, 0, splits=True))
    pipeline.pipeline.pop()
    assert not libraries.has_slice(libraries.SeededWebDataset(pipeline, 0, splits=True))
