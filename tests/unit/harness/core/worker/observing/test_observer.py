"""An observer looks at models between milestones: nothing trains for long on what is no longer finite."""

import re
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import torch
from composed import execution

from harness.core.checkpoints.attempt import Attempt
from harness.core.contract.interleaving import Interleaving
from harness.core.worker.observing.observer import Observer
from harness.errors import Diverged

RARE = ["budget.observations=1", "algorithm.learning_rate=1e30", "tracking=none"]
DIGITS = ["problem=digits_mlp", "budget.epochs=30", *RARE]  # 43,140 samples, of which some hundred go by until the end
NATIVE = ["problem=least_squares", "problem.samples=2000", "problem.features=20", "budget.epochs=40", *RARE]


@pytest.mark.parametrize(
    "options",
    [
        ["algorithm=gossip", "hardware=sim_ethernet", "hardware.num_workers=2", *DIGITS],
        ["algorithm=all_reduce", "hardware=sim_dgx", "hardware.num_workers=2", *DIGITS],
        ["algorithm=elastic_averaging", "hardware=sim_ethernet", "hardware.num_workers=2", *DIGITS],
        ["algorithm=sgd", "hardware=cpu", *NATIVE],
        ["algorithm=hogwild", "hardware=cpu", "hardware.num_workers=2", *NATIVE],
    ],
    ids=lambda options: f"{options[0]} {options[1]}",
)
def test_a_non_finite_model_ends_the_run_long_before_the_next_evaluation_point(options):
    failure = execution(*options).failure
    assert isinstance(failure, Diverged)
    samples = int(re.search(r"after (\d+) samples", str(failure))[1])
    assert samples < (43_140 if options[-4] in DIGITS else 80_000) / 4


def observer(budget_samples):
    """That of a lonely worker, which reaches one milestone, at the end."""
    seen = SimpleNamespace(samples=0, pauses=0)

    def count(samples, updates, alone):
        seen.samples += samples
        return seen.samples - samples, 0

    def paused():
        seen.pauses += 1
        return nullcontext()

    clock = SimpleNamespace(paused=paused, now=lambda: 0.0)
    place = SimpleNamespace(rank=0, interleaving=Interleaving(), count=count, clock=clock, settle_model=lambda: None)
    place.report = lambda observation: None
    algorithm = SimpleNamespace(synchronous=True, needs_shared_memory=False, splits_model=False, decentralised=False)
    problem = SimpleNamespace(is_fake=False, training_stream=None, runs_user_code=False)
    program = SimpleNamespace(algorithm=algorithm, problem=problem, milestones=[budget_samples], replay=[])
    program.budget_samples, program.share, program.observes_own = budget_samples, lambda place: (0, 1), False
    program.probes, program.evaluates_on_workers = (), False
    program.sparse_tables = ()
    program.pools_statistics = False
    program.steering_metrics = ()
    program.ending = None
    program.workers = lambda num_ranks: num_ranks
    program.attempt = Attempt()
    algorithm.servers = lambda: 0
    algorithm.compared_with = "sgd"
    place.num_workers = 1
    place.read_sent_bytes = lambda ranks: 0
    place.adds_others_bytes = False
    return Observer(place, program), seen


@pytest.mark.parametrize(("samples", "looks"), [(1, 1000), (2, 1000), (10, 200)])
def test_finiteness_is_checked_at_most_1000_times_and_16_updates_apart(samples, looks):
    watching, seen = observer(32_000)
    for _ in range(32_000 // samples):
        watching.observe(torch.ones(3), samples, 1, None)
    assert seen.pauses == looks + 1  # and a milestone


def test_finite_values_whose_sum_overflows_count_as_finite():
    watching, _ = observer(1000)
    watching.observe(torch.full((4,), 3e38), 16, 16, None)
    with pytest.raises(Diverged, match=r"after 32 samples: lower algorithm\.learning_rate"):
        watching.observe(torch.tensor([1.0, float("inf"), float("-inf")]), 16, 16, None)
