"""Float8 training equals a plain loop that rounds the operands of its matmuls, however the model is split."""

import json
from functools import cache, partial

import pytest
import torch
from composed import unchecked
from own_models import GLOBAL_BATCH, LEARNING_RATE, assert_equal, by_twinclock, checked, job
from predicting import executed as predicted
from split_models import CHECKPOINTING, PLAN, SHARD, Split, made, mesh, pipeline
from torch import nn
from torch.nn.functional import cross_entropy

from algorithms.parts.float8.inputs import LastInput
from algorithms.parts.float8.layers import chosen_layers
from algorithms.parts.float8.linear import Float8Weight
from algorithms.parts.float8.recipes import RECIPES
from algorithms.parts.float8.scaled_mm import by_kernel, emulate_scaled_mm, multiply_scaled
from harness.errors import UserError
from harness.problems.experts.modules import RoutedExperts

E4M3, E5M2 = torch.float8_e4m3fn, torch.float8_e5m2
WIDTH = 32


def rounded(matrix, recipe, role):
    """Round a matrix block by block, for a sum over its columns."""
    dtype = E5M2 if (recipe, role) == ("tensorwise", "gradient") else E4M3
    height, width = {
        "tensorwise": matrix.shape,
        "rowwise": (1, matrix.shape[1]),
        "blockwise": (128 if role == "weight" else 1, 128),
        "mxfp8": (1, 32),
    }[recipe]

    def of_block(block):
        factor = torch.tensor(torch.finfo(dtype).max / max(float(block.abs().max()), 1e-12), dtype=torch.float32)
        factor = factor if recipe == "tensorwise" else 2.0 ** (torch.frexp(factor).exponent - 1)
        return (block.float() * factor).to(dtype).double() * (1 / factor).double()

    return torch.cat([torch.cat([of_block(each) for each in row.split(width, 1)], 1) for row in matrix.split(height)])


class Rounding(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x, weight, recipe):
        ctx.save_for_backward(x, weight)
        ctx.rounded = lambda matrix, role: rounded(matrix, recipe, role)
        return ctx.rounded(x, "input") @ ctx.rounded(weight, "weight").T

    @staticmethod
    def backward(ctx, gradient):
        (x, weight), cast = ctx.saved_tensors, ctx.rounded
        of_x = cast(gradient, "gradient") @ cast(weight.T, "weight").T
        return of_x, cast(gradient.T, "gradient") @ cast(x.T, "input").T, None


class Block(nn.Module):
    def __init__(self):
        super().__init__()
        self.up, self.down = nn.Linear(WIDTH, 2 * WIDTH), nn.Linear(2 * WIDTH, WIDTH)

    def forward(self, x):
        return x + self.down(self.up(x).relu_())


def chain():
    return nn.Sequential(Block(), Block(), Block(), nn.Linear(WIDTH, 4))


PROBLEM = made(chain, PLAN, width=WIDTH)


@cache
def by_plain_loop(recipe, parts):
    """The weights after SGD on batches whose parts each have their own scales."""
    model, batches = job(PROBLEM)
    for each in [layer for block in model[:-1] for layer in (block.up, block.down)]:
        each.forward = lambda x, each=each: Rounding.apply(x, each.weight, recipe) + each.bias
    optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
    for inputs, labels in batches:
        for own in zip(inputs.chunk(parts), labels.chunk(parts), strict=True):
            (cross_entropy(model(own[0]), own[1]) / parts).backward()
        optimizer.step()
        optimizer.zero_grad()
    return model.state_dict()


ZERO_BUBBLE = "algorithm/pipeline_schedule=zero_bubble"
LAYOUTS = {  # and the parts of a batch
    "ddp": (Split(("algorithm=ddp",), 2, 2), 2),
    "fsdp": (Split(("algorithm=fsdp", "algorithm.checkpointing=selective"), 2, 2), 2),
    "hsdp": (Split(("algorithm=fsdp", "algorithm.shard_size=2", CHECKPOINTING), 4, 4), 4),
    "pipeline": (pipeline("one_f_one_b"), 4),
    "cached": (mesh(1, 1, 1, "algorithm.float8_cache=true"), 2),
    "stages": (mesh(2, 1, 2, SHARD, "algorithm.micro_batches=3"), 6),
    "zero bubble": (mesh(1, 1, 2, ZERO_BUBBLE, "algorithm.float8_cache=true"), 2),
    "real": (Split(("algorithm=fsdp", "hardware=cpu"), 2, 2), 2),
    "gpus": (Split(("algorithm=fsdp", "hardware=sim_nvl72"), 2, 2), 2),
}
CASES = [(recipe, layout) for recipe in RECIPES for layout in ("ddp", "cached")]
CASES += [("tensorwise", layout) for layout in LAYOUTS if layout not in ("ddp", "cached")]


@pytest.mark.slow(except_for=["tensorwise-fsdp"])
@pytest.mark.parametrize(("recipe", "layout"), CASES)
def test_float8_training_gives_the_weights_of_a_plain_loop_that_rounds(recipe, layout):
    split, parts = LAYOUTS[layout]
    found = split(by_twinclock, PROBLEM, f"algorithm.float8={recipe}")
    assert_equal(found, by_plain_loop(recipe, parts))


def test_tensor_parallel_in_float8_gives_the_weights_of_a_plain_loop_that_rounds():
    # Each shard consists of whole blocks of mxfp8, so that the scales are those of the unsplit layers.
    found = Split(("algorithm=tensor_parallel",))(by_twinclock, PROBLEM, "algorithm.float8=mxfp8")
    assert_equal(found, by_plain_loop("mxfp8", 1))


def test_a_layer_casts_an_input_again_that_a_message_has_overwritten():
    layer = Float8Weight(nn.Linear(WIDTH, WIDTH), "weight", False, RECIPES["rowwise"], LastInput())
    received = torch.ones(4, WIDTH, requires_grad=True)
    layer.linear(received).sum().backward()
    received.data.fill_(2.0)  # like a message, this does not change the tensor's version
    output = layer.linear(received)
    output.sum().backward()
    assert torch.equal(output, layer.linear(torch.full((4, WIDTH), 2.0)))


@pytest.mark.parametrize("recipe", RECIPES)
def test_scaled_matmuls_equal_matmuls_of_the_rounded_matrices(recipe):
    torch.manual_seed(0)
    x, weight = torch.randn(5, 150).double() * torch.logspace(-3, 3, 150), torch.randn(130, 150).double()
    x[2], own = 0, RECIPES[recipe]
    found = multiply_scaled(own.cast(x), own.cast_weight(weight), own.block, torch.float64)
    assert_equal(found, rounded(x, recipe, "input") @ rounded(weight, recipe, "weight").T)
    assert 0.01 < (found - x @ weight.T).norm() / found.norm() < 0.06  # e4m3 has 3 bits of mantissa


@pytest.mark.parametrize("recipe", ["tensorwise", "rowwise"])
def test_torchs_scaled_mm_accepts_our_casts_and_agrees_with_the_emulation(recipe):
    left, right = (RECIPES[recipe].cast(torch.randn(rows, 32)) for rows in (5, 16))
    given = left.data, right.data.mT, left.scale, right.scale.mT, 0, torch.float32
    torch.testing.assert_close(by_kernel(*given), emulate_scaled_mm(*given))


def transformer(*settings, workers=2):
    """The weights of a transformer after two steps."""
    chosen = "problem=transformer", "problem.dtype=float64", "problem.width=64", "problem.hidden=64", "problem.layers=1"
    chosen += "problem.context=16", "problem.evaluated_samples=2", "problem.synthetic_characters=512"
    more = "algorithm=parallel_3d", "algorithm.batch_size=2", "budget.epochs=null", "budget.steps=2"
    return by_twinclock(unchecked(*chosen).problem, *more, *settings, workers=workers)


SEQUENCE = "algorithm.sequence_parallel=true"
SPLIT = {
    "tensor": (),
    "overlap": ("algorithm.tensor_overlap=backward",),
    "sequence": (SEQUENCE, "algorithm.checkpointing=selective"),
    "gathers again": (SEQUENCE, "algorithm.tensor_overlap=backward", CHECKPOINTING),
    "pieces": (SEQUENCE, "algorithm.tensor_overlap=all"),
}


@pytest.mark.slow(except_for=["pieces"])
@pytest.mark.parametrize("layout", SPLIT)
def test_blockwise_scales_do_not_depend_on_tensor_parallelism(layout):
    found = transformer("algorithm.float8=mxfp8", "algorithm.mesh.tensor=2", *SPLIT[layout])
    assert_equal(found, transformer("algorithm.float8=mxfp8", workers=1))


@pytest.mark.slow
@pytest.mark.parametrize("layout", [*SPLIT][1:])
def test_a_float8_all_gather_rounds_like_a_cast_after_the_gather(layout):
    run = partial(transformer, "algorithm.float8=true", "algorithm.mesh.tensor=2")
    assert_equal(run(*SPLIT[layout]), run())


class Mixture(nn.Module):
    def __init__(self):
        super().__init__()
        self.router, self.experts = nn.Linear(WIDTH, 4), RoutedExperts(4, WIDTH, WIDTH)

    def forward(self, x):
        weights, chosen = self.router(x).softmax(1).topk(2)
        return x + self.experts(x, chosen, weights)


@pytest.mark.slow(except_for=["rowwise"])
@pytest.mark.parametrize("recipe", RECIPES)
def test_float8_updates_of_experts_differ_from_exact_ones_only_by_rounding(recipe):
    problem = made(lambda: nn.Sequential(Mixture(), nn.Linear(WIDTH, 4)), width=WIDTH)
    exact, found = (mesh(1, 1, 1)(by_twinclock, problem, f"algorithm.float8={each}") for each in ("false", recipe))
    for name, initial in job(problem)[0].state_dict().items():
        if "experts" in name:  # e5m2 has 2 bits of mantissa
            assert 0.01 < (found[name] - exact[name]).norm() / (exact[name] - initial).norm() < 0.15


def test_float8_skips_the_output_layer_adapters_and_layers_of_odd_size():
    adapted = nn.ModuleDict({"base_layer": nn.Linear(16, 16), "lora_A": nn.Linear(16, 16)})
    model = nn.Sequential(nn.Linear(10, 16), Block(), adapted, Mixture(), nn.Linear(16, 16))
    assert chosen_layers(model, []) == ["1.up", "1.down", "2.base_layer", "3.experts"]
    assert chosen_layers(model, ["*.up", "3"]) == ["1.down", "2.base_layer"]


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (["algorithm.float8=fp8"], "algorithm.float8 .*tensorwise.*got 'fp8'"),
        (["algorithm.float8_skip=[head]"], "algorithm.float8_skip .*0.up.*got 'head'"),
        (["hardware=sim_dgx", "hardware/compute=a100"], "NVIDIA A100.* lacks: set algorithm.float8=false"),
        (["hardware=sim_dgx", "algorithm.float8=mxfp8"], "H100.* lacks: set algorithm.float8=tensorwise"),
    ],
)
def test_invalid_float8_settings_are_refused_in_one_sentence(settings, message):
    with pytest.raises(UserError, match=message):
        checked(PROBLEM, "algorithm=ddp", "algorithm.float8=true", *settings)


def test_gradients_of_gradients_are_refused():
    layer, x = nn.Linear(16, 16), torch.ones(2, 16, requires_grad=True)
    y = Float8Weight(layer, "weight", False, RECIPES["rowwise"], LastInput()).linear(x)
    with pytest.raises(UserError, match="no gradients of gradients"):
        torch.autograd.grad(y.sum(), x, create_graph=True)


def test_a_run_notes_if_float8_is_emulated_or_applies_to_no_layer():
    assert "float8 is emulated on CPUs" in " ".join(checked(PROBLEM, "algorithm=ddp", "algorithm.float8=true")[1])
    narrow = made(lambda: nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4)))
    assert "float8=tensorwise has no effect" in " ".join(checked(narrow, "algorithm=ddp", "algorithm.float8=true")[1])


DECODER = {"hidden_size": 64, "intermediate_size": 64, "num_attention_heads": 2, "num_key_value_heads": 2}
DECODERS = {
    "llama": DECODER,
    "gpt2": {"n_embd": 64, "n_head": 2, "attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0},
    "qwen3_moe": DECODER | {"head_dim": 32, "num_experts": 2, "num_experts_per_tok": 1, "moe_intermediate_size": 32},
}


def decoder(folder, kind, lora_rank=0):
    if lora_rank:
        pytest.importorskip("peft")
    config = {"model_type": kind, "vocab_size": 258, "num_hidden_layers": 2, "bos_token_id": 0, "eos_token_id": 0}
    (folder / "config.json").write_text(json.dumps(config | DECODERS[kind]))
    (folder / "text.txt").write_text(" ".join(str(number**3) for number in range(200)))
    chosen = {"model": folder / "config.json", "path": folder / "text.txt", "pretrained": "false", "tokenizer": "bytes"}
    chosen |= {"context": 4, "max_samples": 2 * GLOBAL_BATCH, "dtype": "float64", "lora_rank": lora_rank}
    return unchecked("problem=huggingface", *(f"problem.{key}={value}" for key, value in chosen.items())).problem


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "lora_rank", "split"),
    [
        ("llama", 0, mesh(1, 2, 2, SEQUENCE, "algorithm.tensor_overlap=all", CHECKPOINTING)),
        ("llama", 2, mesh(1, 2, 1, SEQUENCE, "algorithm.tensor_overlap=backward", "algorithm.float8_cache=true")),
        ("gpt2", 0, mesh(1, 1, 2, ZERO_BUBBLE)),
    ],
)
def test_split_decoders_train_in_float8_like_unsplit_decoders(tmp_path, kind, lora_rank, split):
    problem, recipe = decoder(tmp_path, kind, lora_rank), "algorithm.float8=mxfp8"
    found = split(by_twinclock, problem, recipe)
    assert_equal(found, mesh(1, 1, 1)(by_twinclock, problem, recipe), atol=1e-8)  # norms of transformers are float32
    with pytest.raises(AssertionError):
        assert_equal(found, mesh(1, 1, 1)(by_twinclock, problem), atol=1e-8)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "lora_rank"), [("llama", 2), ("gpt2", 0)])
def test_float8_under_fsdp_gives_the_weights_of_ddp(tmp_path, kind, lora_rank):
    run = partial(by_twinclock, decoder(tmp_path, kind, lora_rank), "algorithm.float8=true")
    assert_equal(run("algorithm=fsdp", "algorithm.shard_frozen=true"), run("algorithm=ddp"))


@pytest.mark.slow
@pytest.mark.parametrize("more", [(), (SHARD, CHECKPOINTING)])
def test_expert_parallelism_trains_in_float8(tmp_path, more):
    problem = decoder(tmp_path, "qwen3_moe")
    found = mesh(2, 1, 1, "algorithm.mesh.expert=2", *more)(by_twinclock, problem, "algorithm.float8=true")
    exact = mesh(2, 1, 1)(by_twinclock, problem)
    for name, initial in problem.build_model(torch.device("cpu"), 0).state_dict().items():
        if "experts" in name:  # rounding also routes a few tokens elsewhere
            assert 0.01 < (found[name] - exact[name]).norm() / (exact[name] - initial).norm() < 0.5


@cache
def prediction(*settings):
    wide = "problem.width=4096", "problem.hidden=8192", "problem.context=8192", "problem.layers=1"
    execution = predicted("algorithm=megatron", "algorithm.batch_size=2", *wide, *settings)[1]
    sent = sum(link["wire_bytes"] for link in execution.facts["links"].values())
    return {key.removeprefix("predicted/"): each for key, each in execution.metrics.items()} | {"sent": sent}


BLOCK_WEIGHTS = 4096 * (3 * 4096 + 3 * 8192)


@pytest.mark.slow
def test_float8_is_predicted_to_save_time_and_bytes_of_fsdp():
    plain, float8 = (prediction(SHARD, f"algorithm.float8={each}") for each in ("false", "true"))
    assert 0.5 < float8["step_s"] / plain["step_s"] < 0.85
    assert float8["mfu"] * float8["step_s"] == pytest.approx(plain["mfu"] * plain["step_s"])  # the same peak
    assert float8["sent"] / plain["sent"] == pytest.approx((1 + 1 + 4) / (2 + 2 + 4), rel=0.02)


@pytest.mark.slow
def test_caching_float8_casts_costs_two_bytes_per_weight_and_saves_time():
    settings = "algorithm.float8=true", "algorithm.micro_batches=2"
    kept, anew = (prediction(*settings, f"algorithm.float8_cache={each}") for each in ("true", "false"))
    more_bytes = kept["peak_memory_bytes_max"] - anew["peak_memory_bytes_max"]
    assert more_bytes == pytest.approx(2 * BLOCK_WEIGHTS, rel=0.2)  # the other peak has the cast of one weight
    assert kept["step_s"] < anew["step_s"]


@pytest.mark.parametrize(("gpus", "per_rack"), [(72, 72), (144, 72), (256, 64)])
def test_nvl72_spreads_gpus_evenly_over_racks(gpus, per_rack):
    hosts = unchecked("hardware=sim_nvl72", f"hardware.num_workers={gpus}").hardware.network.hosts(gpus)
    assert [*hosts] == [rank // per_rack for rank in range(gpus)]
