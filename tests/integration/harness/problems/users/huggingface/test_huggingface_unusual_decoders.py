"""Models of transformers with heads of several sizes are predicted, and those that fail are refused in a sentence."""

import json

import pytest
from composed import setup
from torch import nn

from harness.errors import UserError
from harness.problems.outline import shapes_of
from harness.runner.program.making import make_program

CONTEXT = 64
WINDOW = 16
SIZES = {"hidden_size": 64, "intermediate_size": 64, "vocab_size": 128, "num_hidden_layers": 2}
SIZES |= {"num_attention_heads": 4, "num_key_value_heads": 2}
WINDOWED = {"layer_types": ["sliding_attention", "full_attention"], "sliding_window": WINDOW, "head_dim": 48}
# For each model: its settings, and the size of a key plus that of a value in each of its two layers.
HEADS = {
    "gemma4_text": ({"global_head_dim": 96, "hidden_size_per_layer_input": 0}, 96, 192),
    "mimo_v2_flash": ({"v_head_dim": 32, "mlp_layer_types": ["dense", "dense"]}, 80, 80),
}


def predict(folder, kind, config, algorithm="ddp"):
    pytest.importorskip("transformers")
    (folder / "config.json").write_text(json.dumps({"model_type": kind} | SIZES | config))
    problem = f"model={folder / 'config.json'}", "fake=true", "dtype=bfloat16", f"context={CONTEXT}"
    usual = f"algorithm={algorithm}", "algorithm.batch_size=1", "hardware=sim_dgx", "hardware.num_workers=2"
    run = setup("problem=huggingface", *(f"problem.{each}" for each in problem), *usual, "tracking=none")
    execution = run.machine.execute(make_program(run), lambda samples: None)
    if execution.failure:
        raise execution.failure
    return run, execution


@pytest.mark.slow
@pytest.mark.parametrize("kind", HEADS)
def test_heads_of_different_sizes_are_predicted_and_counted(tmp_path, kind):
    config, sliding_size, full_size = HEADS[kind]
    run, execution = predict(tmp_path, kind, WINDOWED | config)
    assert execution.metrics["predicted/step_s"] > 0
    weights = sum(each.weight.numel() for each in shapes_of(run.problem).modules() if isinstance(each, nn.Linear))
    attention = SIZES["num_attention_heads"] * (sliding_size * WINDOW + full_size * CONTEXT)
    assert run.problem.flops_per_sample == 6 * CONTEXT * (weights + attention)


@pytest.mark.parametrize("algorithm", ["ddp", "megatron"])  # only the second has a dry run
def test_a_configuration_with_which_transformers_fails_is_refused(tmp_path, algorithm):
    with pytest.raises(UserError, match=r"problem\.model=.* fails in DeepseekV2.*check its config\.json"):
        predict(tmp_path, "deepseek_v2", {"num_key_value_heads": 4, "num_experts_per_tok": None}, algorithm)
