"""A problem's hints may replace a default of plain SGD by another optimizer."""

import json

import pytest
from composed import unchecked
from extras import needs

from algorithms.parts.optimizers.built_in import Adam, PlainSGD
from harness.errors import UserError
from harness.runner.baselines.setups import make_baseline

HINTED = ["problem=digits_mlp", "hardware=sim_cpu", "+problem.training_hints.optimizer=adamw"]
LANGUAGE = ["problem=huggingface", "problem.model=config.json", "problem.pretrained=false", "problem.tokenizer=bytes"]
LANGUAGE += ["problem.path=book.txt", "problem.context=8", "hardware=sim_cpu", "algorithm.learning_rate=1e-4"]
LLAMA = {"model_type": "llama", "vocab_size": 256, "hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}


@needs("transformers")
@pytest.mark.parametrize("algorithm", ["ddp", "all_reduce", "local_sgd", "parameter_server", "hogwild"])
def test_hugging_face_and_its_baseline_train_with_adamw(algorithm, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "config.json").write_text(json.dumps(LLAMA))
    (tmp_path / "book.txt").write_text("Some words. " * 100)
    run = unchecked(*LANGUAGE, f"algorithm={algorithm}")
    optimizer = run.algorithm.optimizer
    assert isinstance(optimizer, Adam) and optimizer.decoupled and optimizer.weight_decay == 0.01
    assert make_baseline(run).algorithm.optimizer == optimizer


def test_the_baseline_has_the_hinted_optimizer_at_the_default_rate():
    run = unchecked(*HINTED, "algorithm=ddp")
    baseline = make_baseline(run).algorithm
    assert isinstance(baseline.optimizer, Adam) and baseline.learning_rate == run.algorithm.learning_rate < 0.01


@pytest.mark.parametrize("typed", ["algorithm=ddp algorithm/optimizer=sgd", "algorithm=federated"])
def test_a_chosen_optimizer_stays_and_so_does_that_of_clients(typed):
    assert unchecked(*HINTED, *typed.split()).algorithm.optimizer == PlainSGD(0.0)


def test_a_native_kernel_keeps_plain_sgd():
    assert unchecked(*HINTED, "problem=least_squares", "algorithm=hogwild").algorithm.optimizer == PlainSGD(0.0)


def test_the_hinted_optimizer_takes_the_users_settings():
    typed = ["algorithm.optimizer.weight_decay=0.5", "+problem.training_hints.learning_rates={AdamW:0.002}"]
    algorithm = unchecked(*HINTED, "algorithm=ddp", *typed).algorithm
    assert isinstance(algorithm.optimizer, Adam)
    assert (algorithm.optimizer.weight_decay, algorithm.learning_rate) == (0.5, 0.002)


def test_an_unknown_optimizer_is_refused():
    with pytest.raises(UserError, match=r"training_hints\.optimizer=adamq .*adamw"):
        unchecked(*HINTED[:2], "+problem.training_hints.optimizer=adamq", "algorithm=ddp")
