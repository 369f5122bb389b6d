"""A run fails if its shares overlap or its copies of a stream differ later, but not for copies in the data."""

import random
import re

import pytest
import torch
from lasting import outcome_of
from stream_runs import composed

from harness.core.measuring.measures import DIFFERS_AT, OVERLAP, SKETCHES, Conclusion, distributions
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.old_ways import OldWays
from harness.problems.streams import coverage, sketch
from harness.problems.streams.overlap import WHOLE
from harness.problems.streams.sketch import Sketch, hash_samples


def compare(*readings, readers="abcd", kept=256):
    measures = []
    for rank, (reader, samples) in enumerate(zip(readers, readings, strict=False)):
        of_reader = Sketch(reader, kept)
        of_reader.add(samples)
        measures.append({f"{SKETCHES}{rank}": Conclusion({reader: of_reader.finish()})})
    return distributions(measures)


def shuffle(samples, seed):
    return random.Random(seed).sample(samples, len(samples))


def run(kind, folder, *more):
    settings = [f"problem.dataset=divided_streams.{kind}", "algorithm.batch_size=50", "budget.steps=4", *more]
    setup = composed("Endless", "all_reduce", "problem.evaluated_samples=32", "tracking=files", *settings)[0]
    return outcome_of(setup, folder)


def test_an_earlier_run_says_how_many_samples_a_shuffle_by_rank_gives_to_both_workers(tmp_path, monkeypatch):
    monkeypatch.setattr(Problem, "_old_ways", OldWays(skips_test_of_shares=True))
    first, second = (shuffle(range(400), rank)[:200] for rank in range(2))
    summary = run("ShuffledByRank", tmp_path, "data=sharded").summary
    assert summary[OVERLAP] == len({*first} & {*second}) / 200
    assert "probably overlap: shuffle with the same seed" in summary["run/warning"]


def test_a_run_does_not_warn_if_the_undivided_stream_has_each_sample_twice(tmp_path):
    assert "overlap" not in run("EachTwice", tmp_path, "data=sharded").summary.get("run/warning", "")


# Two independent halves have a quarter of the samples in common, and both lack another quarter.
PROVED = r"problem.dataset overlap, so that 2\d% of its samples go to several .* and 2\d% to none: use data=partitioned"


@pytest.mark.parametrize("kind", ["DividedAfterShuffleByRank", "EndlessAfterShuffleByRank", "ShuffledByRank"])
def test_shares_that_overlap_are_refused_before_the_run_with_a_setting_that_works(kind, tmp_path):
    with pytest.raises(UserError, match=PROVED):
        run(kind, tmp_path, "data=sharded")
    outcome = run(kind, tmp_path, "data=partitioned")
    assert outcome.failure is None and OVERLAP not in outcome.summary


def test_a_run_of_an_earlier_release_is_only_warned_about_such_shares(tmp_path, monkeypatch):
    monkeypatch.setattr(Problem, "_old_ways", OldWays(only_warns_about_data=True, skips_test_of_shares=True))
    outcome = run("DividedAfterShuffleByRank", tmp_path, "data=sharded")
    assert outcome.failure is None and "probably overlap" in outcome.summary["run/warning"]


def test_an_overlap_that_the_first_samples_do_not_show_fails_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr(coverage, "FIRST_SAMPLES", 0)
    failure = run("DividedAfterShuffleByRank", tmp_path, "data=sharded").failure
    assert isinstance(failure, UserError) and re.search(PROVED, str(failure))


@pytest.mark.parametrize("kind", ["UnseededOrderOfRank", "NewSharesInEachRound", "DrawnWithReplacement", "EachTwice"])
def test_equal_samples_in_two_shares_are_no_proof(kind, tmp_path):
    assert run(kind, tmp_path, "data=sharded").failure is None


@pytest.mark.slow
def test_real_workers_fail_on_a_stream_that_is_unseeded_after_its_first_samples(tmp_path):
    assert "differs each time" in str(run("UnseededLater", tmp_path, "hardware=cpu").failure)


def test_files_that_two_shares_read_at_different_times_are_found_long_after():
    files = [range(start, start + 20_000) for start in range(0, 60_000, 20_000)]
    overlap = compare([*files[0], *files[1]], [*files[2], *files[0]], kept=1024)[OVERLAP]
    assert 0.25 < overlap < 0.75  # it is 0.5, and is estimated from about 50 samples


@pytest.mark.parametrize("distinct", [3, 500, 5000, 10**9])
def test_samples_that_are_equal_by_chance_are_no_overlap(distinct):
    samples = random.Random(0).choices(range(distinct), k=2000)
    assert compare(*(samples[rank::4] for rank in range(4))) == {}


def test_a_few_copies_in_another_file_are_no_overlap():
    assert compare(range(1000), range(980, 1980), kept=1000) == {}


def test_readers_that_should_agree_are_compared_beyond_their_first_samples():
    readings = [[*range(500), *shuffle(range(500, 1000), seed)] for seed in range(2)]
    assert 500 <= compare(*readings, readers=[WHOLE] * 2, kept=0)[DIFFERS_AT] < 600
    assert compare(readings[0], readings[0][:700], readers=[WHOLE] * 2, kept=0) == {}


def test_a_sketch_does_not_grow_with_the_run(monkeypatch):
    monkeypatch.setattr(sketch, "_MOST_HASHES", 64)
    of_reader = Sketch("a", kept=10)
    of_reader.add(range(10**6))
    assert 32 <= len(of_reader.finish()) <= 64 + 10


def test_a_sparse_sample_is_hashed_without_making_it_dense():
    samples = [torch.sparse_coo_tensor([[at]], [1.0], (2**60,), check_invariants=True) for at in (1, 1, 2)]
    first, same, other = hash_samples(samples)
    assert first == same != other
