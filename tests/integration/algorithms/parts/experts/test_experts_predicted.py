"""Mixtures of experts are predicted from their config.json, with evenly loaded experts."""

import json
from dataclasses import replace
from itertools import chain, combinations

import pytest
import torch
from composed import setup

from algorithms.parts.experts.load import Load
from harness.problems.experts.grouped import through_experts
from harness.problems.experts.modules import RoutedExperts, sizes_of_experts
from harness.problems.outline import shapes_of
from harness.runner.prediction.evaluation import describe_assumptions
from harness.runner.program.making import make_program
from harness.terminal.predicted import predicted

WIDTH, HIDDEN, EXPERTS, CHOICES, TOKENS, LAYERS = 256, 128, 16, 4, 512, 2
SIZES = {"hidden_size": WIDTH, "num_hidden_layers": LAYERS, "num_attention_heads": 4, "num_key_value_heads": 4}
SIZES |= {"vocab_size": 1024, "num_experts_per_tok": CHOICES, "max_position_embeddings": 2**16}
KINDS = {
    "qwen3_moe": {"num_experts": EXPERTS, "moe_intermediate_size": HIDDEN},
    "mixtral": {"num_local_experts": EXPERTS, "intermediate_size": HIDDEN},
    "gpt_oss": {"num_local_experts": EXPERTS, "intermediate_size": HIDDEN, "head_dim": 64, "sliding_window": 128}
    | {"quantization_config": {"quant_method": "mxfp4"}},
    "deepseek_v3": {"n_routed_experts": EXPERTS, "moe_intermediate_size": HIDDEN, "intermediate_size": 512}
    | {"first_k_dense_replace": 1, "n_group": 4, "topk_group": 2, "q_lora_rank": 64, "kv_lora_rank": 32}
    | {"quantization_config": {"quant_method": "fp8"}, "auto_map": {"AutoConfig": "absent.Config"}}
    | {"num_nextn_predict_layers": 1},
}
OTHERS = {
    "olmoe": {"num_experts": EXPERTS},
    "granitemoe": {"num_local_experts": EXPERTS},
    "glm4_moe": {"n_routed_experts": EXPERTS},
    "deepseek_v2": {"n_routed_experts": EXPERTS},
    "minimax_m2": {"num_local_experts": EXPERTS},
}
slow = pytest.mark.slow


@pytest.fixture
def setup_of(tmp_path):
    pytest.importorskip("transformers")

    def made(kind, *more):
        (tmp_path / "config.json").write_text(json.dumps({"model_type": kind} | SIZES | (KINDS | OTHERS)[kind]))
        problem = f"model={tmp_path / 'config.json'}", "fake=true", "dtype=bfloat16", f"context={TOKENS}"
        usual = "algorithm=megatron", "algorithm.batch_size=1", "hardware=sim_dgx", "hardware.num_workers=8"
        return setup("problem=huggingface", *(f"problem.{each}" for each in problem), *usual, "tracking=none", *more)

    return made


def executed(run, **settings):
    execution = replace(run.machine, **settings).execute(make_program(run), lambda samples: None)
    assert execution.failure is None, vars(execution.failure)
    return execution


@pytest.mark.parametrize(("groups", "chosen", "span"), [(1, 1, 4), (4, 2, 1), (4, 2, 3), (4, 2, 6), (2, 1, 6)])
def test_the_probability_of_reaching_a_worker_matches_counting_all_expert_choices(groups, chosen, span):
    ranges = torch.arange(12).view(groups, -1).tolist()
    ways = [each for some in combinations(ranges, chosen) for each in combinations(chain(*some), 3)]
    assert Load(12, groups, chosen).reached(span, 3) == pytest.approx(
        sum(min(each) < span for each in ways) / len(ways)
    )


def test_torchs_grouped_matmul_gives_what_a_loop_over_the_experts_gives():
    torch.manual_seed(0)
    experts, tokens = RoutedExperts(4, 8, 12), torch.randn(9, 8, requires_grad=True)
    weights, chosen = torch.rand(9, 3, requires_grad=True).topk(2)  # the last expert is idle
    results = []
    for output in (experts(tokens, chosen, weights), through_experts(experts, tokens, chosen, weights, 0)):
        results.append([output, *torch.autograd.grad(output.square().sum(), [tokens, weights, *experts.parameters()])])
    torch.testing.assert_close(*results)


@pytest.mark.slow
def test_flops_count_the_chosen_experts(setup_of):
    problem = setup_of("qwen3_moe").problem
    assert sizes_of_experts(shapes_of(problem)) == (EXPERTS, LAYERS, LAYERS * EXPERTS * 3 * WIDTH * HIDDEN)
    active = LAYERS * WIDTH * (4 * WIDTH + EXPERTS + CHOICES * 3 * HIDDEN) + 1024 * WIDTH
    assert problem.flops_per_sample == TOKENS * (6 * active + 12 * LAYERS * WIDTH * TOKENS)
    assert "evenly loaded" in problem.notices()[0]


@slow
@pytest.mark.parametrize("kind", KINDS)
def test_predicted_expert_models_keep_no_attention_score_matrix(kind, setup_of):
    short, long = (
        executed(setup_of(kind, "algorithm.mesh.expert=4", f"problem.context={length}")).metrics
        for length in (2**13, 2**14)
    )
    key = "predicted/memory/activations_bytes"
    assert long[key] == pytest.approx(2 * short[key], rel=0.05)  # but for tensors of the size of weights
    assert long["sim/replayed_blocks"] > 0


@slow
@pytest.mark.parametrize("kind", OTHERS)
def test_other_hugging_face_mixtures_of_experts_are_predicted(kind, setup_of):
    metrics = executed(setup_of(kind, "algorithm.mesh.expert=4")).metrics
    assert 0 < metrics["predicted/mfu"] < 1


@slow
def test_sliding_window_attention_saves_time_and_an_unmodelled_layer_gets_a_note(setup_of):
    long = "problem.context=32768"
    windows, full = (
        executed(setup_of("gpt_oss", long, f"+problem.config.sliding_window={size}")).metrics for size in (128, 32768)
    )
    assert windows["predicted/step_s"] < 0.7 * full["predicted/step_s"]  # every second layer has one
    assert any("multi-token prediction" in each for each in setup_of("deepseek_v3").problem.notices())


@slow
def test_the_bytes_of_dispatch_and_combine_follow_from_the_load(setup_of):
    def sent(*settings):
        """Return the bytes of one more micro-batch in both steps, and the summary."""
        runs = [
            setup_of("qwen3_moe", "algorithm.mesh.expert=4", *settings, *(f"algorithm.{key}={count}" for key in keys))
            for count in (1, 2)
            for keys in [("batch_size", "micro_batches")]
        ]
        one, two = map(executed, runs)
        return two.workers[0].sent_bytes - one.workers[0].sent_bytes, two.metrics | describe_assumptions(runs[1])

    copy_bytes = 2 * LAYERS * 4 * TOKENS * WIDTH * 2  # there and back, forward and backward
    even, skewed = (sent("algorithm.expert_dispatch=per_expert", f"algorithm.expert_skew={each}") for each in (1, 1.5))
    assert (even[0], skewed[0]) == (CHOICES * copy_bytes, 1.5 * CHOICES * copy_bytes)
    assert sent()[0] == pytest.approx(4 * Load(EXPERTS).reached(4, CHOICES) * copy_bytes, rel=1e-2)  # whole rows
    assert "experts evenly loaded" in predicted(even[1] | {"time/clock": "virtual"})
    assert "1.5 times the mean" in predicted(skewed[1] | {"time/clock": "virtual"})


@slow
@pytest.mark.parametrize(
    "layout",
    [
        ("mesh.expert=2",),
        ("mesh.expert=4", "shard_data=true"),
        ("mesh.expert=4", "mesh.tensor=2", "expert_dispatch=per_expert"),
        ("mesh.expert=4", "mesh.pipeline=2", "checkpointing=true"),
    ],
    ids=" ".join,
)
def test_collapsed_ranks_and_replay_give_the_step_of_the_full_simulation(layout, setup_of):
    sizes = "hardware.network.devices_per_host=2", "problem.context=4096", "+problem.config.num_hidden_layers=1"
    own = [f"algorithm.{each}" for each in (*layout, "batch_size=2", "micro_batches=2")]
    alike = "algorithm.distributed_optimizer=false"  # ZeRO-1 gives ranks other parameters, and so other launches
    run = setup_of("qwen3_moe", *sizes, *own, alike)
    short, full = executed(run).metrics, executed(run, collapse="none", replay_equal_work=False).metrics
    assert short["predicted/simulated_ranks"] <= 2 and short["sim/replayed_passes"] > 0
    assert short["predicted/step_s"] == pytest.approx(full["predicted/step_s"], rel=1e-3)  # as `verdict` allows
    assert short["predicted/peak_memory_bytes_max"] == full["predicted/peak_memory_bytes_max"]
