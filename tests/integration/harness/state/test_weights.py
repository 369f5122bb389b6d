"""A run leaves weights that the user's own module loads, and can start from such a file."""

import json

import pytest
import torch
from composed import setup
from extras import needs
from lasting import outcome_of, small, weights_of
from own_models import EVERYTHING, assert_equal, by_pytorch, problem_of
from safetensors.torch import load_file, save_file

from harness.errors import UserError
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.setups import keep_one_worker
from harness.state.weights import FILE

CPU = torch.device("cpu")


@pytest.mark.slow(except_for=["all_reduce"])
@pytest.mark.parametrize("algorithm", ["all_reduce", "fsdp"])
def test_the_users_module_loads_the_weights_of_plain_pytorch(algorithm, tmp_path):
    problem = problem_of(EVERYTHING)  # with tied and frozen parameters
    weights_of(outcome_of(small(f"algorithm={algorithm}", problem=problem), tmp_path), tmp_path)
    model = EVERYTHING.build(5, torch.float64)
    model.load_state_dict(load_file(tmp_path / FILE))
    assert_equal(model.state_dict(), by_pytorch(problem, "adamw"))


def test_each_member_of_an_ensemble_has_a_file(tmp_path):
    first = weights_of(outcome_of(small("algorithm=ensemble", "algorithm.members=2"), tmp_path), tmp_path)
    assert first != (tmp_path / "model-1.safetensors").read_bytes()


def test_weights_are_not_saved_if_saving_is_off_or_for_baselines(tmp_path):
    assert outcome_of(small("weights.save=false"), tmp_path).weights is None
    assert not keep_one_worker(small()).settings.weights.save


DIGITS = ["algorithm=all_reduce", "problem=digits_mlp", "problem.hidden_sizes=[4]", "hardware=sim_ethernet"]
DIGITS += ["hardware.num_workers=2", "budget.epochs=0.1", "budget.observations=1"]


def test_a_run_starts_from_another_runs_weights_and_shares_no_baseline_with_it(tmp_path):
    weights_of(first := outcome_of(new := setup(*DIGITS), tmp_path), tmp_path)
    second = outcome_of(loaded := setup(*DIGITS, f"weights.load={tmp_path}"), tmp_path)
    assert second.rows[0]["train/loss"] == first.rows[-1]["train/loss"] > second.rows[-1]["train/loss"]
    assert run_key(keep_one_worker(loaded)) != run_key(keep_one_worker(new))
    on_another_host = loaded.problem.without_data().build_model(CPU, 0).state_dict()
    torch.testing.assert_close(dict(on_another_host), load_file(tmp_path / FILE))


def test_weights_that_do_not_fit_are_refused_by_name(tmp_path):
    fitting = setup(*DIGITS).problem.build_model(CPU, 0).state_dict()
    name, chosen = next(iter(fitting)), [*DIGITS, f"weights.load={tmp_path}"]
    with pytest.raises(UserError, match=r"weights\.load=.*no such file"):
        setup(*chosen)
    for tensors, said in [
        ({key: value for key, value in fitting.items() if key != name}, f"lacks {name}"),
        ({**fitting, "more": torch.ones(1)}, "has more, which the model lacks"),
        ({**fitting, name: torch.ones(1)}, rf"has {name} of shape \(1,\), and the model needs"),
    ]:
        save_file(tensors, tmp_path / FILE)
        with pytest.raises(UserError, match=said):
            setup(*chosen)


@pytest.mark.slow(except_for=["2"])
@pytest.mark.parametrize("lora_rank", [0, 2])
@needs("peft")
def test_from_pretrained_loads_the_weights_that_a_hugging_face_problem_saves(lora_rank, tmp_path, monkeypatch):
    from transformers import AutoModelForCausalLM

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr("tqdm.tqdm.monitor_interval", 0)  # its thread would outlive the test
    gpt2 = {"model_type": "gpt2", "n_layer": 1, "n_embd": 8, "n_head": 2, "n_positions": 16, "vocab_size": 300}
    (tmp_path / "gpt2.json").write_text(json.dumps(gpt2))
    (tmp_path / "text.txt").write_text("To be, or not to be, that is the question. " * 4)
    chosen = ["problem=huggingface", f"problem.model={tmp_path}/gpt2.json", "problem.pretrained=false"]
    chosen += ["problem.tokenizer=bytes", f"problem.path={tmp_path}/text.txt", "problem.context=4"]
    chosen += [f"problem.lora_rank={lora_rank}", "algorithm=fsdp", "algorithm.learning_rate=0.5", *DIGITS[3:5]]
    chosen += ["budget.epochs=2", "budget.observations=1"]
    weights_of(outcome := outcome_of(run := setup(*chosen), tmp_path / "run"), tmp_path / "run")
    first, last = (outcome.rows[at]["train/loss"] for at in (0, -1))
    started = setup(*chosen, f"weights.load={tmp_path}/run").problem.build_model(CPU, 1)
    for model in (AutoModelForCausalLM.from_pretrained(tmp_path / "run"), started):
        with torch.no_grad():  # merging adapters rounds in float32
            assert run.problem.evaluate(model.eval())["train/loss"] == pytest.approx(last, abs=(first - last) / 50)
