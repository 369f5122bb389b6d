"""Sizes beyond reason are refused by a stated limit, before anything is made of that size."""

import json
import os

import pytest
from composed import setup, unchecked
from omegaconf import OmegaConf

from harness.commands.run.help_page import help_page
from harness.commands.sweeps.plan import combinations
from harness.environment import sizes
from harness.errors import Unexpected, UserError
from harness.runner.checks.sizes import check_ranks
from harness.settings.composing import composed, quoted

SMALL = "problem=digits_mlp hardware=sim_ethernet"
LARGE = "problem=transformer_8b hardware=sim_dgx algorithm=fsdp"


def repeating(first, line):
    return f"a0: {first}\n" + "".join(f"a{i}: {line(i)}\n" for i in range(1, 10))


FILES = {
    "aliases": (repeating("&a0 [x]", lambda i: f"&a{i} [{f'*a{i - 1},' * 9}]"), "line 6 .* the limit is 20,000"),
    "merges": (repeating("&a0 {x: 1}", lambda i: f"&a{i} {{<<: [{f'*a{i - 1},' * 9}]}}"), "the limit is 20,000"),
    "texts": (repeating("x", lambda i: f"${{.a{i - 1}}}" * 9), "repeated values, and the limit is 20,000"),
    "lists": (repeating("[1]", lambda i: [f"${{problem.a{i - 1}}}"] * 9), "repeated values, and the limit is 20,000"),
    "brackets": ("a: " + "[" * 100_000 + "]" * 100_000, "line 1 .* levels of nesting, and the limit is 32"),
    "own anchor": ("a: &a [*a]", "inside its own anchor"),
    "circle": ("a: ['${problem.b}']\nb: ['${problem.a}']", "problem.a refers to itself"),
    "own defaults": ("defaults: [mine]", "lead back to that option"),
}


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (f"{SMALL} hardware.num_workers=1000000", "hardware.num_workers asks for 1,000,000 ranks, .* 524,288"),
        (f"{SMALL} algorithm=all_reduce hardware.num_workers=100000", "one by one, and the limit is 16,384"),
        (f"{SMALL} algorithm=all_reduce data=streamed data.num_servers=100000", "100,000 servers"),
        (f"{SMALL} algorithm=gossip hardware.num_workers=5000", "mixing matrix, and the limit is 4,096"),
        (f"{SMALL} algorithm=ensemble algorithm.members=1000000", "algorithm.members"),
        (f"{SMALL} algorithm=hyperparameter_search algorithm.strategy=grid algorithm.grid_points=1000000", "models"),
        (f"{SMALL} algorithm=ddp budget.epochs=1e6 budget.observations=1000000", "budget.observations"),
        ("hardware=sim_torus hardware.network.shape=[1000,1000]", "hardware.network.shape asks for 1,000,000 ranks"),
        (f"{LARGE} problem.layers=1000000", "problem.layers asks for 1,000,000 layers, and the limit is 10,000"),
        (f"{LARGE} algorithm.accumulate=1000000", "micro-batches"),
        ("seed=" + "[" * 40 + "]" * 40, "seed asks for 40 levels"),
    ],
    ids=lambda value: value[-30:],
)
def test_a_setting_beyond_its_limit_is_refused(settings, words):
    with pytest.raises(UserError, match=words):
        setup(*map(quoted, settings.split()))


def test_real_workers_are_limited_by_the_cores_and_predictions_are_not(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1}, raising=False)
    monkeypatch.setattr("harness.environment.limits.cpu_quota", lambda: None)
    real = "problem=digits_mlp", "hardware=cpu", "algorithm=ddp"
    with pytest.raises(UserError, match=r"5,000 processes.* 512"):
        check_ranks(unchecked(*real, "hardware.num_workers=5000"))
    with pytest.raises(UserError, match=r"5,000 threads.* 2,048"):
        check_ranks(unchecked(*real, "hardware.num_workers=2", "hardware.intra_op_threads=2500"))
    check_ranks(unchecked(*real, "hardware.num_workers=512"))
    check_ranks(unchecked(*LARGE.split(), "hardware.num_workers=131072"))


def test_asymmetric_ranks_each_count_towards_the_limit_of_simulated_ranks():
    with pytest.raises(UserError, match="131,072 ranks that are simulated one by one"):
        unchecked(*LARGE.split(), "hardware.num_workers=131072").hardware.simulation(0)


@pytest.mark.parametrize("key", ["num_hidden_layers", "n_layer", "decoder_layers", "num_local_experts", "num_experts"])
def test_the_sizes_in_a_model_configuration_are_limited(key):
    sizes.check_model_config({key: 512, "vocab_size": 10**6}, "config.json")
    with pytest.raises(UserError, match=f"{key} of config.json asks for 1,000,000"):
        sizes.check_model_config({"text_config": {key: 10**6}}, "config.json")


@pytest.mark.slow
def test_an_oversized_hugging_face_model_is_refused_before_it_is_built(tmp_path):
    (tmp_path / "config.json").write_text(json.dumps({"model_type": "llama", "num_hidden_layers": 10**6}))
    with pytest.raises(UserError, match="1,000,000 layers"):
        setup(*LARGE.split()[1:], "problem=huggingface", f"problem.model={tmp_path}/config.json", "problem.fake=true")


@pytest.mark.parametrize("name", FILES)
def test_yaml_whose_aliases_expand_too_far_is_refused(name, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)  # restores the path that composing extends
    (tmp_path / "problem").mkdir()
    (tmp_path / "problem/mine.yaml").write_text(FILES[name][0])
    with pytest.raises(UserError, match=FILES[name][1]):
        composed(["problem=mine"], tmp_path)
    if name in ("aliases", "brackets"):
        monkeypatch.setattr("sys.argv", arguments := ["", f"--config-dir={tmp_path}", "problem=mine", "--help"])
        with pytest.raises(UserError, match=FILES[name][1]):
            help_page(arguments[1:])


def test_ordinary_yaml_aliases_work():
    assert OmegaConf.create("a: &a {x: [1]}\nb: {<<: *a, y: *a}").b == {"x": [1], "y": {"x": [1]}}


@pytest.mark.parametrize("sweep", ["seed=range(1000000000)", "seed=range(0,1,0)", "seed=range(1000) x=range(0,1,0.01)"])
def test_the_size_of_a_sweep_is_checked_before_its_jobs_are_created(sweep):
    with pytest.raises(UserError, match="jobs, and the limit is 50,000"):
        combinations(sweep.split())


def test_running_out_of_memory_is_not_reported_as_an_unexpected_error():
    error = Unexpected.of(MemoryError("Unable to allocate 7.45 GiB for an array"))
    assert str(error).startswith("memory has run out when 7.45 GiB were asked for")
