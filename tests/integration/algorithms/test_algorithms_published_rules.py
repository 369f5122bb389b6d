"""The presets muloco, sparseloco and demo against plain loops of their published rules."""

from functools import partial
from itertools import product

import published_rules
import pytest
import torch
from composed import execution, setup
from run_models import average_snapshots

from harness.sampling.policies import Partitioned

WORKERS, BATCH, STEPS, PERIOD, LEARNING_RATE = 3, 16, 6, 2, 0.01
# the first layer has two blocks of 48 x 64, the second two of 10 x 48
MLP = ["problem=digits_mlp", "problem.hidden_sizes=[96]", "problem.dtype=float64", "tracking=none", "data.order=index"]
MLP += [f"algorithm.batch_size={BATCH}", f"algorithm.learning_rate={LEARNING_RATE}", "budget.observations=1"]
LOCAL = {"period": PERIOD, "learning_rate": LEARNING_RATE}
MULOCO = f"muloco algorithm.period={PERIOD} algorithm.optimizer.adamw_names=[2.weight]"  # the output layer
RULES = {
    "muloco": (
        MULOCO,
        partial(published_rules.muloco, **LOCAL, rate=0.7, quantized=False),
    ),
    "muloco in 2 bits": (  # the published code applies its rate twice
        f"{MULOCO} algorithm/compression=bins algorithm.outer_learning_rate=0.49",
        partial(published_rules.muloco, **LOCAL, rate=0.7, quantized=True),
    ),
    "sparseloco": (
        f"sparseloco algorithm.period={PERIOD} algorithm.outer_learning_rate=0.8",
        partial(published_rules.sparseloco, **LOCAL, rate=0.8, k_of=lambda size: min(64, size), of_vectors=4096),
    ),
    "sparseloco as its code treats small blocks": (
        f"sparseloco algorithm.period={PERIOD} algorithm.compression.same_fraction=true",
        partial(
            published_rules.sparseloco, **LOCAL, rate=1.0, k_of=lambda size: max(1, round(size / 64)), of_vectors=64
        ),
    ),
    "demo": (
        "demo algorithm.optimizer.weight_decay=0.1",
        partial(published_rules.demo, rate=LEARNING_RATE, weight_decay=0.1),
    ),
}


def by_rule(rule, problem):
    samples, policy = WORKERS * STEPS * BATCH, Partitioned("index")
    order = policy.sequence(policy.share(problem.num_samples, samples, 0, (0,) * WORKERS), samples, seed=0)
    models = [problem.build_model(torch.device("cpu"), 0) for _ in range(WORKERS)]
    rule(models, lambda step: map(problem.loss, models, order.view(STEPS, WORKERS, BATCH)[step], strict=True), STEPS)
    return torch.nn.utils.parameters_to_vector(models[0].parameters()).detach()


@pytest.mark.slow(except_for=["sparseloco-sim_ethernet", "demo-sim_ethernet"])
@pytest.mark.parametrize(
    ("name", "hardware"),
    [*product(RULES, ["sim_ethernet", "cpu"])],
)
def test_each_preset_equals_a_plain_loop_of_its_published_update_rule(name, hardware):
    (chosen, rule), problem = RULES[name], setup(*MLP).problem
    budget = f"budget.epochs={WORKERS * STEPS * BATCH / problem.num_samples}"
    done = execution(*f"algorithm={chosen}".split(), *MLP, budget, f"hardware={hardware}", "hardware.num_workers=3")
    assert done.failure is None, done.failure
    trained = average_snapshots(done.observations, WORKERS)[0][-1].parameters
    # float64 sums in another order; each step moves weights by about 1e-2
    torch.testing.assert_close(trained, by_rule(rule, problem), rtol=0, atol=1e-10)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["muloco", "sparseloco"])
def test_over_fsdp_each_worker_compresses_its_own_shard(name):
    """Blocks of 5 rows do not cross the border of two shards, so that sharding changes nothing."""
    chosen = [f"algorithm={name}", "algorithm.period=2", "algorithm/compression=block_top_k", *MLP]
    chosen += ["algorithm.compression.block_size=5", "algorithm.compression.k=10", "problem.hidden_sizes=[20]"]
    chosen += ["algorithm.compression.same_fraction=true"]
    chosen += ["hardware=sim_ethernet", f"budget.epochs={2 * STEPS * BATCH / 1437}"]
    sharded = ["algorithm/inner=fsdp", "algorithm.inner.num_workers=2", f"algorithm.batch_size={BATCH // 2}"]
    runs = execution(*chosen, "hardware.num_workers=2"), execution(*chosen, *sharded, "hardware.num_workers=4")
    whole, shards = (average_snapshots(done.observations, len(done.workers))[0][-1].parameters for done in runs)
    torch.testing.assert_close(shards, whole, rtol=0, atol=1e-10)
