"""word2vec: its samples follow the rules of skip-gram, and its kernel learns the topics on both clocks."""

import zlib
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from itertools import pairwise

import numpy as np
import pytest
import torch
from composed import execution, setup

from harness.core.evaluation.final_weights import write_models
from harness.data_files.phases import show_phases
from harness.data_files.words import number_words
from harness.errors import UserError
from harness.problems.built_in import word_pairs
from harness.problems.built_in.word_pairs import draw_pairs, drop_rare_words
from harness.state.parameters import flat_parameters, load_parameters_

CPU = torch.device("cpu")
SMALL = ["problem=word2vec", "problem.dtype=float64", "problem.synthetic_tokens=6000", "problem.synthetic_words=60"]
SMALL += ["problem.synthetic_topics=4", "problem.vector_size=8", "problem.subsample=0", "tracking=none"]
SMALL += ["algorithm=hogwild", "algorithm.learning_rate=0.025", "budget.observations=1", "target.loss=null"]
LINES = ["a b c d e f", "g h", "", "i j k l"]


def list_pairs(text, window):
    pairs = draw_pairs(text, window, negatives=3, subsample=0, seed=0)
    others = pairs.rows[np.arange(len(pairs.rows)), 1 + pairs.contexts] - len(text.vocabulary)
    assert (np.diff(pairs.rows, axis=1) > 0).all()  # locks need ascending rows, and no negative is the context word
    return [
        text.vocabulary[word] + text.vocabulary[other] for word, other in zip(pairs.rows[:, 0], others, strict=True)
    ]


def test_a_window_of_one_pairs_the_neighbours_within_a_line():
    words = [line.split() for line in LINES]
    forwards = [first + second for line in words for first, second in pairwise(line)]
    assert sorted(list_pairs(number_words(["\n".join(LINES)]), 1)) == sorted(
        forwards + [each[::-1] for each in forwards]
    )


def test_nearer_words_are_paired_more_often():
    counts = Counter(list_pairs(number_words(["a b c d e f g h\n" * 3000]), 3))
    assert [counts[pair] / 3000 for pair in ("ab", "ac", "ad", "ae", "ah")] == pytest.approx(
        [1, 2 / 3, 1 / 3, 0, 0], abs=0.04
    )


def test_negatives_follow_the_counts_to_the_power_of_three_quarters():
    text = drop_rare_words(number_words([" ".join(["often"] * 16 + [f"w{i}" for i in range(2000)]) + "\n"] * 50), 1)
    pairs = draw_pairs(text, 1, negatives=5, subsample=0, seed=0)
    is_negative = np.arange(6) != pairs.contexts[:, None]
    counts = np.bincount(pairs.rows[:, 1:][is_negative] - len(text.vocabulary))
    assert text.vocabulary[0] == "often" and counts[0] / counts[1:].mean() == pytest.approx(16**0.75, rel=0.08)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_text_file_gives_vectors_in_word2vecs_format(tmp_path, encoding):
    sentence = "der Bär läuft über die Straße und ißt süße Äpfel im Wald"
    words = sentence.split()
    (tmp_path / "text").write_text(f"{sentence}!\r\n" * 5 + "selten", encoding=encoding, newline="")
    problem = setup(*SMALL, f"problem.path={tmp_path}/text", "hardware=sim_cpu").problem
    model = problem.build_model(CPU, 0)
    write_models(problem, [model], (), None, tmp_path)
    header, _, rest = (tmp_path / "vectors.bin").read_bytes().partition(b"\n")
    assert header == b"12 8"
    for word, vector in zip(words, model.words, strict=True):
        name, _, rest = rest.partition(b" ")
        assert name.decode() == word.lower() and rest[:33] == vector.detach().float().numpy().tobytes() + b"\n"
        rest = rest[33:]


@pytest.mark.parametrize("text", ["", "one two three " * 9])
def test_a_text_with_too_few_words_is_refused(tmp_path, text):
    (tmp_path / "text").write_text(text)
    with pytest.raises(UserError, match=r"problem\.min_count=5 leaves \d different words"):
        setup(*SMALL, f"problem.path={tmp_path}/text", "hardware=sim_cpu")


def read_problem(folder, text, *settings):
    (folder / "text").write_text(text, encoding="utf-8")
    return setup(*SMALL, f"problem.path={folder}/text", "problem.negatives=1", "hardware=sim_cpu", *settings).problem


def test_a_note_says_which_words_were_merged(tmp_path):
    problem = read_problem(tmp_path, "C C++ C# is fun\n" * 5)
    (note,) = problem.notices()
    assert problem.vocabulary == ["c", "is", "fun"]
    assert "lower case" in note and "'C++'" in note and "problem.simplify_words=false" in note


def test_words_may_stay_as_they_are_written(tmp_path):
    problem = read_problem(tmp_path, "C C++ C# -- c\n" * 5, "problem.simplify_words=false")
    assert problem.vocabulary == ["C", "C++", "C#", "--", "c"] and not problem.notices()


@pytest.mark.parametrize("simplify", ["true", "false"])
def test_composed_and_decomposed_accents_are_one_word(tmp_path, simplify):
    problem = read_problem(tmp_path, "caf\u00e9 cafe\u0301 cafe noir\n" * 5, f"problem.simplify_words={simplify}")
    assert problem.vocabulary == ["caf\u00e9", "cafe", "noir"] and not problem.notices()


def test_only_a_long_text_shows_progress(tmp_path, monkeypatch):
    shown = {}
    with show_phases(lambda name: nullcontext(shown.setdefault(name, []).append)):
        assert read_problem(tmp_path, "a b c\n" * 5).num_samples and not shown
        monkeypatch.setattr("harness.data_files.words._LONG_FILE_BYTES", 0)
        monkeypatch.setattr(word_pairs, "_MANY_SAMPLES", 0)
        assert read_problem(tmp_path, "a b c\n" * 20_000).num_samples
    assert [*shown] == ["reading text", "pairing words"]
    assert 0 < shown["pairing words"][1] < shown["pairing words"][-1] == 100


@pytest.mark.parametrize(("tokens", "free_bytes"), [(10**12, 10**15), (10**7, 10**8)])
def test_a_generated_text_that_cannot_fit_is_refused_beforehand(monkeypatch, tokens, free_bytes):
    monkeypatch.setattr(word_pairs, "free_bytes", lambda: free_bytes)
    with pytest.raises(UserError, match=rf"problem\.synthetic_tokens={tokens} .*lower it"):
        setup("problem=word2vec", f"problem.synthetic_tokens={tokens}", "hardware=sim_cpu")


def test_the_samples_of_stored_runs_stay_the_same():
    text = number_words(f"w{i * i % 997}{' ' if i % 13 else chr(10)}" for i in range(80_000))
    pairs = draw_pairs(drop_rare_words(text, 5), window=5, negatives=5, subsample=7e-4, seed=0)
    assert zlib.crc32(pairs.rows.tobytes() + pairs.contexts.tobytes()) == 726909741


def pack_all_texts(monkeypatch):
    monkeypatch.setattr(word_pairs, "_MOST_LISTED", 0)
    monkeypatch.setattr(word_pairs, "_TABLE", 2**14)  # so that the data are too small for the cache


@pytest.mark.parametrize("window", [1, 5, 96, 400])
def test_packed_samples_have_the_same_pairs_of_words(tmp_path, monkeypatch, window):
    monkeypatch.setattr(word_pairs, "_AT_ONCE", 1024)
    text = "a b\n" * 99 + "alone\n\n" * 300 + " ".join(f"w{i % 41}" for i in range(400))
    listed = read_problem(tmp_path, text, f"problem.window={window}")
    samples = torch.arange(listed.num_samples)
    rows, contexts = listed.gather(samples)
    monkeypatch.setattr(word_pairs, "_MOST_LISTED", 0)
    as_earlier = replace(listed, pool_negatives=False)
    assert as_earlier.data_version() == listed.data_version() and torch.equal(as_earlier.gather(samples)[0], rows)
    pack_all_texts(monkeypatch)
    packed = replace(listed, negatives=5)
    packed_rows, packed_contexts = packed.gather(samples)
    assert packed.num_samples == listed.num_samples and packed.data_version() != listed.data_version()
    assert torch.equal(packed_rows[:, 0], rows[:, 0])
    assert torch.equal(packed_rows[samples, 1 + packed_contexts.long()], rows[samples, 1 + contexts.long()])
    assert (packed_rows.sort().values.diff() > 0).all()  # no negative repeats, or is the context word


@pytest.mark.slow
def test_the_packed_kernel_follows_the_gradient(monkeypatch):
    pack_all_texts(monkeypatch)
    problem = setup(*SMALL, "hardware=sim_cpu").problem
    model = problem.build_model(CPU, 0)
    weights = flat_parameters(model)
    samples = torch.arange(0, problem.num_samples, 97, dtype=torch.int32)
    problem.kernel(weights, samples, 0.5)
    for sample in samples.split(1):
        gradients = torch.autograd.grad(problem.loss(model, sample), [*model.parameters()])
        for parameter, gradient in zip(model.parameters(), gradients, strict=True):
            parameter.data -= 0.5 * gradient
    torch.testing.assert_close(weights, flat_parameters(model), rtol=0, atol=1e-12)  # rounding in float64
    assert torch.equal(problem.kernel.indices.view(-1, 7)[samples], problem.gather(samples)[0].sort().values)


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["locking=per_coordinate", "sharing=hot_replica"])
@pytest.mark.parametrize("hardware", ["cpu", "sim_numa2"])
def test_hogwild_learns_the_topics_from_packed_samples(monkeypatch, hardware, setting):
    pack_all_texts(monkeypatch)
    test_hogwild_learns_the_topics(hardware, setting)


def find_right_neighbours(problem, weights):
    """Return the fraction of words whose nearest word has the same topic."""
    model = problem.build_model(CPU, 0)
    load_parameters_(model, weights)
    vectors = torch.nn.functional.normalize(model.words.detach())
    nearest = (vectors @ vectors.T).fill_diagonal_(-1).argmax(1)
    topics = [word.partition("_")[0] for word in problem.vocabulary]
    return np.mean([topics[word] == topics[other] for word, other in enumerate(nearest)])


@pytest.mark.slow(except_for=["cpu-locking=none"])
@pytest.mark.parametrize(
    "setting", ["locking=none", "locking=atomic", "locking=per_coordinate", "sharing=hot_replica", "precision=bfloat16"]
)
@pytest.mark.parametrize("hardware", ["cpu", "sim_numa2"])
def test_hogwild_learns_the_topics(hardware, setting):
    chosen = [*SMALL, f"hardware={hardware}", "hardware.num_workers=2", f"algorithm.{setting}", "budget.epochs=2"]
    chosen += ["algorithm.hot_coordinates=5", "algorithm.merge_every=200"]
    problem = setup(*chosen).problem
    result = execution(*chosen)
    assert result.failure is None
    assert find_right_neighbours(problem, flat_parameters(problem.build_model(CPU, 0))) < 0.5
    assert find_right_neighbours(problem, result.observations[-1].parameters.double()) > 0.9
    assert hardware == "cpu" or result.metrics["async/staleness_mean"] > 0


@pytest.mark.slow
def test_one_simulated_worker_gets_the_weights_of_a_real_one():
    real, simulated = (execution(*SMALL, f"hardware={each}", "hardware.num_workers=1") for each in ("cpu", "sim_numa2"))
    assert torch.equal(real.observations[-1].parameters, simulated.observations[-1].parameters)
