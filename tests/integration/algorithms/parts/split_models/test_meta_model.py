"""A large model is never built whole, and trains as a small one does. Here every model counts as large."""

import gc
import json
import threading
from dataclasses import replace
from functools import cache

import numpy as np
import own_losses
import pytest
import torch
from commands import ROOT, module, python
from composed import unchecked
from own_models import CLASSES, assert_equal, by_pytorch, by_twinclock, checked
from safetensors.torch import load_file, save_file
from split_models import (
    PIPEDREAM,
    PLAN,
    SPLITS,
    Block,
    Net,
    Split,
    frozen_start,
    hard_chain,
    made,
    with_batch_norm,
    with_batch_norm_alone,
    with_dropout,
)
from torch import nn

from algorithms.parts.split_models.trace import trace_of
from harness.errors import UserError
from harness.inspection.losses import finding
from harness.problems.dry_runs import choose_dry_run_mode, throw_away_model
from harness.problems.on_meta import CPU, ModelFacts, on_meta
from harness.runner.checks.memory import check_room
from harness.runner.program.making import make_program
from harness.state.deferred.memory import Memory
from harness.state.deferred.model import OnMeta
from harness.state.random_streams import forked_generators

INNER = Split(("algorithm=local_sgd", "algorithm/inner=fsdp", "algorithm.period=2"), 2, 2)
LLAMA = {"model_type": "llama", "hidden_size": 8, "intermediate_size": 12, "num_hidden_layers": 2, "vocab_size": 256}
LLAMA |= {"num_attention_heads": 2, "num_key_value_heads": 2, "tie_word_embeddings": True}
TRANSFORMER = "problem=transformer_8b problem.fake=false problem.dtype=float32 problem.layers=16 problem.width=64"
TRANSFORMER += " problem.hidden=128 problem.heads=2 problem.key_value_heads=2 problem.vocabulary=64 problem.samples=8"
BRIEFLY = "algorithm.batch_size=1 budget.epochs=1 budget.observations=1 baseline=none tracking=files"


def only_first(cases, count):
    return [each if at < count else pytest.param(each, marks=pytest.mark.slow) for at, each in enumerate(cases)]


def large(*given, **options):
    return made(*given, **options).large_from(0)


@pytest.mark.parametrize("name", only_first(["fsdp_plain", "3d_sharded", "fsdp", "hsdp", "2d", "zero_bubble_v"], 1))
def test_shards_start_from_the_weights_of_the_whole_model(name):
    problem = large(hard_chain, PLAN)
    assert_equal(SPLITS[name](by_twinclock, problem), by_pytorch(problem, "sgd"))


@pytest.mark.slow
@pytest.mark.parametrize("split", [*(SPLITS[name] for name in ("fsdp", "tensor_parallel", "gpipe")), PIPEDREAM, INNER])
@pytest.mark.parametrize("make", [with_dropout, with_batch_norm])
def test_the_large_model_path_gives_bitwise_the_same_weights_as_the_small_model_path(split, make):
    small, big = (split(by_twinclock, each(make, PLAN, augmented=True)) for each in (made, large))
    assert_equal(big, small, atol=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "dtype", "setting"),
    [
        ("fsdp", "float32", "algorithm.autocast=bfloat16"),
        ("fsdp", "float32", "algorithm.param_dtype=bfloat16"),
        ("fsdp", "float64", "algorithm.shard_frozen=true"),
        ("gpipe", "float64", "algorithm.balance=measured"),
    ],
)
def test_settings_have_the_same_effect_as_for_a_small_model(name, dtype, setting):
    small, big = (SPLITS[name](by_twinclock, each(frozen_start, dtype=dtype), setting) for each in (made, large))
    assert_equal(big, small, atol=1e-12 if "measured" in setting else 0)


def test_a_rank_initializes_only_its_own_rows(monkeypatch):
    problem, initial, counts = large(with_dropout), OnMeta.initial, []
    setup = checked(problem, "algorithm=fsdp")[0]
    monkeypatch.setattr(OnMeta, "initial", lambda *given: counts.append((found := initial(*given)).numel()) or found)
    assert setup.machine.execute(make_program(setup), lambda samples: None).failure is None
    assert sum(counts) == sum(each.numel() for each in with_dropout().parameters())


def with_inplace():
    return nn.Sequential(nn.Unflatten(1, (1, 4)), nn.Linear(4, 4), nn.ReLU(inplace=True), nn.Flatten(), Net())


@pytest.mark.slow(except_for=["with_dropout-True"])
@pytest.mark.parametrize(
    ("make", "is_fake"),
    [(with_inplace, True), (with_dropout, True), pytest.param(with_batch_norm, False, marks=pytest.mark.slow)],
)
def test_dry_runs_of_a_large_model_find_the_traits_of_a_small_one(make, is_fake):
    small, big = made(make), large(make)
    assert choose_dry_run_mode(big).is_fake == is_fake
    assert (big.traits, big.loss_terms) == (small.traits, small.loss_terms)
    for field in ("called", "branches", "readers", "leaky", "changed_buffers", "draws"):
        assert getattr(trace_of(big), field) == getattr(trace_of(small), field), field


def test_a_dry_run_with_real_tensors_needs_the_memory_of_one_layer():
    model = throw_away_model(large(lambda: nn.Sequential(*(Block() for _ in range(5)))), CPU, 0)
    assert len({each.data_ptr() for each in model.parameters()}) == len([*Block().parameters()])


def test_a_wrong_tensor_plan_is_refused():
    problem = large(lambda: nn.Sequential(Block(nn.Softmax(1)), nn.Linear(4, CLASSES)), PLAN)
    with pytest.raises(UserError, match="tensor_plan does not work"):
        checked(problem, "algorithm=tensor_parallel")


@pytest.mark.slow
def test_a_loss_whose_dry_run_fits_no_device_is_still_weighted(monkeypatch):
    def gradient(passes, *losses, real=finding.DryRuns.gradient):
        if type(next(passes._model.parameters())) is nn.Parameter:
            raise torch.OutOfMemoryError
        return real(passes, *losses)

    given = own_losses.tagger(), own_losses.padded(), own_losses.masked_mean
    expected, problem = (
        own_losses.by_pytorch(*given),
        own_losses.problem_of("own_losses.tagger", *given[1:]).large_from(0),
    )
    monkeypatch.setattr(finding.DryRuns, "gradient", gradient)
    assert any("fit no device" in each for each in checked(problem, "algorithm=fsdp")[1])
    assert_equal(by_twinclock(problem, "algorithm=fsdp"), expected)


def test_weights_from_a_file_are_loaded_into_the_shards(tmp_path):
    torch.manual_seed(7)
    save_file(state := with_batch_norm_alone()[:2].double().state_dict(), path := tmp_path / "model.safetensors")
    built = on_meta(large(lambda: with_batch_norm_alone()[:2]).starting_from(path), 0, CPU)
    assert all(torch.equal(built.initial(name), state[name]) for name, _ in built.model.named_parameters())
    with pytest.raises(UserError, match=r"weights\.load=.* lacks 2\.weight"):
        assert large(with_batch_norm_alone).starting_from(path).is_large


def of_numpy():
    layer = nn.Linear(4, CLASSES).double()
    layer.weight.data = torch.from_numpy(np.random.randn(CLASSES, 4))
    return nn.Sequential(layer)


def in_a_thread():
    layer = nn.Linear(4, CLASSES)
    thread = threading.Thread(target=layer.weight.data.fill_, args=(0.5,))
    thread.start()
    thread.join()
    return nn.Sequential(layer)


@cache
def backbone():
    with forked_generators(3):
        return nn.Linear(4, 4).double().requires_grad_(False)


@pytest.mark.slow
@pytest.mark.parametrize("make", only_first([of_numpy, in_a_thread, lambda: nn.Sequential(backbone(), Block())], 1))
@pytest.mark.linux("one copy of a model on a host")
def test_a_model_whose_constructor_reads_its_values_is_built_once_for_all_ranks(make):
    with forked_generators(0):
        builds, expected = [], by_pytorch(made(make), "sgd")
    setup, notes = checked(problem := large(lambda: builds.append(1) or make()), "algorithm=fsdp_plain")
    assert any("is built once on each host" in each for each in notes)
    builds.clear()
    program = replace(make_program(setup), seed=1)
    assert setup.machine.execute(program, lambda samples: None).failure is None
    assert len(builds) == 1
    assert_equal(by_twinclock(problem, "algorithm=fsdp_plain"), expected)
    del setup, problem, program
    gc.collect()
    for thread in (each for each in threading.enumerate() if each.name == "model of the host"):
        thread.join(10)


class WithTable(nn.Linear):
    def __init__(self):
        super().__init__(4, CLASSES)
        self.register_buffer("frequencies", torch.tensor([1.001] * 40))

    def forward(self, inputs):
        return super().forward(inputs) * self.frequencies[0].to(inputs.dtype)


def test_buffers_keep_their_dtype_as_in_a_small_model():
    data = torch.utils.data.TensorDataset(torch.randn(8, 4), torch.zeros(8, dtype=torch.int64))
    problem = own_losses.problem_of(WithTable(), data, "torch.nn.CrossEntropyLoss", dtype="bfloat16").large_from(0)
    assert on_meta(problem, 0, CPU).model.frequencies.dtype == torch.float32


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "algorithm"),
    [("lora", "fsdp"), ("fresh", "pipeline"), ("pretrained", "tensor_parallel"), ("gpt2", "fsdp_plain")],
)
def test_hugging_face_models_train_when_built_as_large_models(kind, algorithm, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr("tqdm.tqdm.monitor_interval", 0)  # its thread would outlive the test
    config = (
        {"model_type": "gpt2", "n_layer": 2, "n_embd": 8, "n_head": 2, "vocab_size": 256} if kind == "gpt2" else LLAMA
    )
    (tmp_path / "config.json").write_text(json.dumps(config))
    (tmp_path / "text.txt").write_text("To be, or not to be. " * 6)
    words = ["problem=huggingface", f"problem.model={tmp_path}", f"problem.path={tmp_path / 'text.txt'}"]
    words += ["problem.tokenizer=bytes", "problem.context=4", "problem.dtype=float64"]
    unchecked(*words, "problem.pretrained=false").problem.build_model(CPU, 5).bfloat16().save_pretrained(tmp_path)
    words += [f"problem.pretrained={kind != 'fresh'}", f"problem.lora_rank={2 * (kind == 'lora')}"]
    small, big = (unchecked(*words, *more).problem for more in ([], ["weights.large_bytes=0"]))
    assert not big.model_facts.why_whole and choose_dry_run_mode(big).is_fake
    with monkeypatch.context() as patch:
        sizes, computed = [], Memory.computed
        patch.setattr(Memory, "computed", lambda *given: sizes.append(len(given[2])) or computed(*given))
        on_meta(big.large_from(2**18), 0, CPU)  # its buffers are smaller than 256 bytes
        on_meta(big.starting_from(tmp_path / "model.safetensors").large_from(2**18), 0, CPU)
    assert max(sizes, default=0) <= 16  # safetensors looks at the first byte of a tensor
    chosen = [f"algorithm={algorithm}", *["algorithm.micro_batches=2"] * (algorithm == "pipeline")]
    assert_equal(by_twinclock(big, *chosen), by_twinclock(small, *chosen), atol=0)


@pytest.mark.parametrize(
    ("words", "gigabytes"),
    [
        ("algorithm=fsdp hardware.backend=nccl", 16.8),  # the embedding of 2.1 GB for each of 8 ranks
        ("algorithm=fsdp hardware.backend=gloo", 24.8),  # and an eighth of the weights and gradients
        ("algorithm=ddp hardware.backend=nccl", 257),
        ("algorithm=ddp hardware.backend=gloo", 514),
    ],
)
def test_memory_is_counted_for_the_ranks_of_one_host(words, gigabytes, monkeypatch):
    world = {"RANK": "0", "WORLD_SIZE": "64", "LOCAL_WORLD_SIZE": "8", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "1"}
    for name, value in world.items():
        monkeypatch.setenv(name, value)
    chosen = (
        "hardware=torchrun",
        "problem=transformer_8b",
        "problem.fake=false",
        "problem.dtype=float32",
        *words.split(),
    )
    setup = unchecked(*chosen)
    vars(setup.problem)["model_facts"] = ModelFacts(*[4 * setup.problem.num_parameters] * 2, 4 * 128_256 * 4096)
    (note,) = check_room(setup, 1e12)
    assert f"for 8 workers on this host take {gigabytes} GB" in note
    assert "counts only weights" in note and ("gradients" in note) == ("gloo" in words) and "four times" in note
    with pytest.raises(UserError, match=r"10 GB are free.*weights\.check_memory=false"):
        check_room(setup, 1e10)
    weights = replace(setup.settings.weights, check_memory=False)
    assert check_room(replace(setup, settings=replace(setup.settings, weights=weights)), 1e10)


def on_pretended_gpus(folder, *words, **environment):
    given = (
        ROOT / "tests/support/pretended_gpus.py",
        "hardware=gpus",
        f"hydra.run.dir={folder}",
        *" ".join(words).split(),
    )
    done = python(*given, PYTHONPATH=f"{ROOT}:{ROOT / 'tests/support'}", cwd=folder.parent, **environment)
    assert done.returncode == 0, done.stderr
    return json.loads((folder / "summary.json").read_text())


@pytest.mark.slow
@pytest.mark.parametrize("size", ["null", "0"], ids=["small", "large"])
def test_the_warm_up_needs_no_more_memory_than_a_step(size, tmp_path):
    words = TRANSFORMER, BRIEFLY, "algorithm=fsdp algorithm.checkpointing=true problem.context=128"
    words += ("hardware.num_workers=4", f"weights.large_bytes={size}")
    whole_bytes = 4 * unchecked(*TRANSFORMER.split()).problem.num_parameters
    on_pretended_gpus(tmp_path / "run", *words, PRETENDED_GPU_BYTES=str(2 * whole_bytes))


class CudaOnly(Block):
    def forward(self, inputs):
        if inputs.is_cpu:
            raise RuntimeError("this kernel needs a CUDA tensor")
        return super().forward(inputs)


def cuda_only():
    return nn.Sequential(CudaOnly(nn.Dropout(0.1)), CudaOnly(), nn.Linear(4, CLASSES))


def rows():
    return torch.utils.data.TensorDataset(torch.randn(8, 4), torch.randint(CLASSES, (8,)))


CUSTOM = f"problem=custom problem.dataset={__name__}.rows problem.loss=torch.nn.CrossEntropyLoss"


@pytest.mark.slow
@pytest.mark.parametrize("words", ["algorithm=ddp", "algorithm=fsdp weights.large_bytes=0"])
def test_a_layer_that_runs_only_on_gpus_trains(words, tmp_path):
    words += f" problem.model={__name__}.cuda_only hardware.num_workers=2"
    assert on_pretended_gpus(tmp_path / "run", CUSTOM, BRIEFLY, words)["train/loss"] > 0


class Logged(Block):
    def __init__(self, path):
        super().__init__()
        self.path = path

    def forward(self, inputs):
        with open(self.path, "a") as log:
            print(torch.distributed.get_rank() if torch.distributed.is_initialized() else "trial", file=log)
        return super().forward(inputs)


@pytest.mark.slow
def test_under_torchrun_no_rank_makes_a_dry_run_once_it_is_connected(tmp_path):
    model = f"problem.model={{_target_:{__name__}.Logged,path:{tmp_path / 'log'}}}"
    words = f"{CUSTOM} {BRIEFLY} {model} algorithm=fsdp hardware=torchrun hydra.run.dir={tmp_path / 'run'}"
    ranks = "--standalone", "--nproc-per-node=2", ROOT / "run.py"
    done = module("torch.distributed.run", *ranks, *words.split(), PYTHONPATH=f"{ROOT}:{ROOT / 'tests/support'}")
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "log").read_text().split().count("1") == 4  # its steps
    assert load_file(tmp_path / "run/model.safetensors")
