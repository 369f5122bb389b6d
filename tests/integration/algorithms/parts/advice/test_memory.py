"""Out of modelled memory names settings that there are, and leads on."""

import pytest
from composed import setup

from harness.core.declarations.memory_use import GIB, MemoryUse, Saving

TOO_MUCH = MemoryUse(peak_bytes=100, kept_bytes=20, limit_bytes=60)
STAYS = MemoryUse(peak_bytes=100, kept_bytes=80, limit_bytes=30)
FAKE = ["problem=transformer_8b", "problem.layers=6", "hardware=sim_dgx", "tracking=none"]
MESH = ["algorithm=parallel_3d", "hardware.num_workers=4", "algorithm.micro_batches=4"]
CHOSEN = {
    "fsdp": ["hardware.num_workers=8", "algorithm.batch_size=4", "algorithm.reshard_after_forward=false"],
    "pipeline": ["hardware.num_workers=2", "algorithm.batch_size=16", "algorithm/optimizer=adam"],
    "pipeline of single samples": ["algorithm=pipeline", "hardware.num_workers=2", "algorithm.batch_size=8"],
    "model_parallel": ["hardware.num_workers=2", "algorithm.batch_size=4"],
    "tensor_parallel": ["hardware.num_workers=2", "algorithm.batch_size=4"],
    "parallel_3d": ["hardware.num_workers=8", "algorithm.mesh.tensor=2", "algorithm.batch_size=4"],
    "mesh of single samples": [*MESH, "algorithm.mesh.pipeline=2", "algorithm.batch_size=4"],
}


@pytest.mark.slow(except_for=["fsdp", "pipeline of single samples", "tensor_parallel", "parallel_3d", "model_parallel"])
@pytest.mark.parametrize("case", CHOSEN)
def test_advised_settings_are_valid_overrides(case):
    own = [] if " " in case else [f"algorithm={case}"]
    chosen = [*own, *FAKE, *CHOSEN[case]]
    composed = setup(*chosen)
    typed = set()
    for use in (TOO_MUCH, STAYS):
        found = composed.algorithm.suggest_savings(composed.problem, composed.num_workers, use)
        assert found and all(0 <= each.least_bytes <= each.most_bytes <= use.peak_bytes for each in found)
        typed |= {each.typed for each in found}
    for each in sorted(typed):
        setup(*chosen, *each.split(" "))


def test_settings_already_in_use_are_not_advised():
    composed = setup("algorithm=fsdp", *FAKE, "algorithm.checkpointing=true", "hardware.num_workers=8")
    ways = composed.algorithm.suggest_savings(composed.problem, 8, TOO_MUCH)
    assert not any(word in way.typed for way in ways for word in ("checkpointing", "reshard", "shard_size"))


def test_settings_that_save_nothing_are_not_advised():
    composed = setup(*MESH, *FAKE, "algorithm.batch_size=4", "algorithm/pipeline_schedule=gpipe")
    ways = composed.algorithm.suggest_savings(composed.problem, 4, TOO_MUCH)
    assert not any(word in way.typed for way in ways for word in ("pipeline_schedule", "batch_size"))


ENOUGH, UNSURE, FEW, NOTHING = (
    Saving(name, least * GIB, most * GIB)
    for name, least, most in (("enough", 5, 5), ("unsure", 1, 9), ("few", 2, 2), ("nothing", 0, 0.01))
)


@pytest.mark.parametrize(
    ("ways", "said"),
    [
        (
            [FEW, UNSURE, ENOUGH],
            "to free enough memory, by estimate, set enough (about 5 GiB); it may be enough to set unsure (1 to",
        ),
        (
            [FEW, UNSURE],
            "it may be enough, by estimate, to set unsure (1 to 9 GiB); it helps, but is not enough alone",
        ),
        ([NOTHING, FEW], "it helps, but is not enough alone, to set few (about 2 GiB); devices of 10 GiB"),
        ([FEW, FEW], "it helps, but is not enough alone (several together may be), to set few (about 2 GiB), or few"),
        ([NOTHING], "devices of 10 GiB (hardware/compute) would do"),
    ],
)
def test_advice_lists_sufficient_settings_first(ways, said):
    lacks = MemoryUse(peak_bytes=10 * GIB, kept_bytes=4 * GIB, limit_bytes=6 * GIB)
    assert lacks.advice(ways).startswith(said)
