"""Users' rules, compressors and schedules may keep state: each rank of a run has its own, and checkpoints hold it."""

import json
import threading
from array import array
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cached_property

import numpy as np
import pytest
import torch
from composed import checked, setup
from lasting import outcome_of

from algorithms.all_reduce import AllReduce
from harness.core.checkpoints.attempt import Attempt
from harness.core.checkpoints.folder import DESCRIPTION, CheckpointFolder
from harness.state.part_states import PartStates
from harness.state.parts import copy_algorithm, find_users_parts
from tests.integration.algorithms.test_algorithms_resume import assert_same, end_of, saved_and_resumed
from twinclock import Combining, LossyCompressor, Schedule, Split

EXACT = {"rtol": 1e-11, "atol": 1e-13}  # float64 sums in another order
SQUARES = "problem=least_squares problem.samples=60 problem.features=4 problem.condition=3.0 problem.dtype=float64"
SQUARES += " budget.observations=1 budget.epochs=2 target.loss=null tracking=files hardware=sim_ethernet"
SQUARES += " hardware.num_workers=2 algorithm.learning_rate=0.1 algorithm.batch_size=5"
SERVER = "algorithm=parameter_server algorithm.consistency=synchronous"


class Centred(Combining):
    """Centred clipping (Karimireddy, He and Jaggi, ICML 2021)."""

    last = 0.0

    def combine(self, updates, weights):
        self.last = self.last + (updates - self.last).renorm(2, 0, 0.05).mean(0)
        return self.last.clone()


@dataclass(frozen=True)
class Wrapping(Combining):
    rule: Combining = field(default_factory=Centred)

    def combine(self, updates, weights):
        return self.rule.combine(updates, weights)


@dataclass(frozen=True)
class Smoothing(LossyCompressor):
    """Sends a moving average of its sender's vectors, with noise from a generator of its own."""

    memory: dict = field(default_factory=dict)

    def __post_init__(self):
        super().__post_init__()
        object.__setattr__(self, "noise", torch.Generator().manual_seed(0))

    def num_bytes(self, vector):
        return vector.nbytes

    def encode(self, vector, generator):
        self.memory["mean"] = (self.memory.get("mean", 0.0) + vector) / 2
        return (self.memory["mean"] + 0.01 * torch.rand(len(vector), generator=self.noise)).view(torch.uint8)

    def decode(self, message, like):
        return message.view(like.dtype)


class Counting(Schedule):
    calls = 0

    def shape(self, epochs, total_epochs):
        self.calls += 1
        return 0.9**self.calls


class InArray(Centred):
    def combine(self, updates, weights):
        self.norms = array("d", [*getattr(self, "norms", []), updates.norm().item()])
        return super().combine(updates, weights)


class Locked(Centred):
    def __post_init__(self):
        self.lock = threading.Lock()


class InClass(Centred):
    counts = {"calls": 0}  # noqa: RUF012 - the mistake under test
    limits = [1.0]  # noqa: RUF012

    def combine(self, updates, weights):
        self.counts["calls"] += 1
        return super().combine(updates, weights)


@dataclass(frozen=True)
class Tabled(Schedule):
    decay: float

    @cached_property
    def factors(self):
        return [self.decay**epoch for epoch in range(9)]

    def shape(self, epochs, total_epochs):
        return self.factors[int(epochs)]


class WithHelper(AllReduce):
    def __post_init__(self):
        self.ranks = []

    def train(self, worker, problem):
        self.ranks.append(worker.rank)
        super().train(worker, problem)
        assert self.ranks == [worker.rank]


class Drawing(Split):
    """Ignores its seed, and draws from a global generator and from its own."""

    def __post_init__(self):
        self.random = np.random.default_rng(0)

    def split(self, problem, num_parts, seed):
        return np.array_split(self.random.permutation(np.random.permutation(problem.num_samples)), num_parts)


def choose(setting, cls):
    return f"algorithm.{setting}._target_={__name__}.{cls.__name__}"


RULE = choose("combining", Centred)
COMPRESSOR = f"{choose('compression', Smoothing)} +algorithm.compression.error_feedback=false"
SCHEDULE = choose("schedule", Counting)
KINDS = {
    "rule": f"algorithm=all_reduce {RULE}",
    "nested_rule": f"algorithm=local_sgd algorithm.period=2 {choose('combining', Wrapping)}",
    "server": f"{SERVER} {RULE} {COMPRESSOR} {SCHEDULE}",
    "compressor": f"algorithm=all_reduce {COMPRESSOR}",
    "schedule": f"algorithm=all_reduce {SCHEDULE}",
    "all": f"algorithm=all_reduce {RULE} {COMPRESSOR} {SCHEDULE}",
}


def compose(words):
    return setup(*SQUARES.split(), *words.split())


def train(words):
    return end_of(compose(words), Attempt()).parameters


def test_workers_step_along_the_rule_of_a_plain_loop():
    composed = compose(f"{KINDS['rule']} {SCHEDULE} algorithm.batch_size=30 data.order=index budget.epochs=3")
    seen = []

    class Recording(Centred):
        def combine(self, updates, weights):
            seen.append(updates.clone())
            return super().combine(updates, weights)

    object.__setattr__(composed.algorithm, "combining", Recording())
    weights = end_of(composed, Attempt()).parameters
    model = composed.problem.build_model(torch.device("cpu"), 0)
    expected = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
    rule = Centred()
    for step, updates in enumerate(seen[::2], start=1):  # both ranks see the same updates
        expected -= 0.1 * 0.9**step * rule.combine(updates, None)
    assert len(seen) == 6
    torch.testing.assert_close(weights, expected, **EXACT)


@pytest.mark.slow(except_for=["all"], all_cases=True)
@pytest.mark.parametrize("kind", KINDS)
def test_both_clocks_agree(kind):
    torch.testing.assert_close(train(KINDS[kind]), train(f"{KINDS[kind]} hardware=cpu"), **EXACT)


def test_a_run_leaves_no_state_for_the_next():
    composed = compose(KINDS["server"])
    first = end_of(composed, Attempt())
    assert composed.algorithm.schedule.follows_budget is False  # this calls `shape` too
    assert_same(first, end_of(composed, Attempt()))


@pytest.mark.parametrize("kind", ["nested_rule", "server", "all"])
def test_a_resumed_run_ends_as_an_uninterrupted_one(tmp_path, kind):
    composed = compose(f"{KINDS[kind]} checkpoint.every_epochs=0.72")
    _, resumed = saved_and_resumed(composed, tmp_path)
    assert_same(resumed, end_of(composed, Attempt()))


def resume_for_longer(folder, words, changes="", edit=None):
    words += " checkpoint.every_epochs=1 checkpoint.keep=1"
    assert "run/lost_state" not in outcome_of(compose(words), folder).summary
    if edit is not None:
        edit()
    outcome = outcome_of(compose(f"{words} budget.epochs=3 {changes}"), folder)
    assert outcome.failure is None, outcome.failure
    return outcome.summary.get("run/warning", "")


def test_a_resume_warns_about_state_that_a_checkpoint_cannot_hold(tmp_path):
    warning = resume_for_longer(tmp_path, f"{SERVER} {choose('combining', InArray)}")
    assert "could not hold algorithm.combining.norms," in warning and "state_dict" in warning


def test_a_resume_in_another_layout_says_whose_state_it_takes(tmp_path):
    warning = resume_for_longer(tmp_path, KINDS["schedule"], "hardware.num_workers=1 algorithm.batch_size=10")
    assert "rank 0's algorithm.schedule.calls" in warning


def test_a_part_starts_anew_if_the_resume_changes_its_settings(tmp_path):
    words = f"algorithm=all_reduce {choose('schedule', Tabled)} +algorithm.schedule.decay=1.0"
    assert not resume_for_longer(tmp_path / "same", words)
    warning = resume_for_longer(tmp_path / "changed", words, "algorithm.schedule.decay=0.1")
    assert "algorithm.schedule.factors started anew" in warning
    same, changed = ((tmp_path / name / "model.safetensors").read_bytes() for name in ("same", "changed"))
    assert same != changed


def test_a_run_warns_if_training_has_changed_a_class_attribute(tmp_path):
    summary = outcome_of(compose(f"algorithm=all_reduce {choose('combining', InClass)}"), tmp_path).summary
    assert summary["run/shared_state"] == ["InClass.counts"] and "__post_init__" in summary["run/warning"]


def test_each_rank_has_its_own_copy_of_what_an_algorithm_makes_when_it_is_built():
    composed = compose(f"algorithm=all_reduce algorithm._target_={__name__}.WithHelper")
    assert end_of(composed, Attempt()).samples == 120 and composed.algorithm.ranks == []


def test_a_checkpoint_of_an_earlier_version_resumes_with_a_warning(tmp_path):
    def remove_parts():
        folder = CheckpointFolder(tmp_path)
        for checkpoint in folder.kept():
            for rank in range(2):
                state, _ = folder.read(checkpoint.number, rank, torch.device("cpu"))
                del state["runtime"]["the algorithm's parts"]
                folder.write(checkpoint.number, rank, state)
        for path in [*folder.path.glob(f"*/{DESCRIPTION}"), *folder.path.glob("*.json")]:
            description = json.loads(path.read_text())
            description.pop("part_states", None)
            path.write_text(json.dumps(description))

    assert "if algorithm.schedule keeps state" in resume_for_longer(tmp_path, KINDS["schedule"], edit=remove_parts)


def test_only_what_training_changes_is_saved_and_only_in_its_own_type():
    rule = Centred()
    rule.table = np.arange(3)
    rule.function = lambda: 0
    rule.sums = defaultdict(lambda: 0.0)
    rule.generator = None
    states = PartStates({"rule": rule})
    assert states.list_changed() == {}
    rule.sums[0] += 1
    rule.generator = torch.Generator()
    rule.last = torch.ones(2)
    rule.counts = defaultdict(int)  # a new part has none to fill
    assert states.list_changed() == {"rule.sums": True, "rule.generator": True, "rule.last": True, "rule.counts": False}
    resumed = Centred()
    resumed.sums = defaultdict(lambda: 0.0)
    PartStates({"rule": resumed}).load_state_dict(states.state_dict())
    assert (resumed.sums[0], resumed.sums[1]) == (1, 0) and isinstance(resumed.generator, torch.Generator)


def test_a_part_with_a_state_dict_saves_itself():
    class Saving(InArray):
        def state_dict(self):
            return {"norms": self.norms.tolist()}

        def load_state_dict(self, state):
            self.norms = np.array(state["norms"])

    trained = Saving()
    saving = PartStates({"rule": trained})
    trained.combine(torch.ones(1, 4), None)
    resumed = Saving()
    PartStates({"rule": resumed}).load_state_dict(saving.state_dict())
    assert resumed.norms.tolist() == [2.0] and all(saving.list_changed().values())


def test_what_cannot_be_copied_stays_shared_with_a_note():
    composed, notes = checked(*SQUARES.split(), "algorithm=all_reduce", choose("combining", Locked))
    assert any("Locked of algorithm.combining cannot be copied" in note and "__deepcopy__" in note for note in notes)
    assert copy_algorithm(composed.algorithm).combining is composed.algorithm.combining
    assert end_of(composed, Attempt()).samples == 120


def test_a_split_is_shared_by_all_ranks_and_follows_the_seed():
    composed = compose(f"algorithm=federated algorithm.num_clients=4 {choose('partition', Drawing)}")
    split = composed.algorithm.partition
    assert copy_algorithm(composed.algorithm).partition is split and not find_users_parts(composed.algorithm)
    first, again, other = (np.concatenate(split.make_parts(composed.problem, 4, seed)).tolist() for seed in (0, 0, 1))
    assert first == again != other
