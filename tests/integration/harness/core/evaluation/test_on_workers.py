"""Workers that evaluate and save their model give the rows and the files that the main process gives from snapshots."""

import json
import os
import signal
from dataclasses import dataclass

import composed
import pytest
import torch
from lasting import outcome_of
from own_models import ADAMW, Architecture, Own, assert_equal, by_pytorch, checked, problem_of
from safetensors.torch import load_file
from split_models import NET_PLAN, PIPEDREAM, PLAN, SHARD, SPLITS, Net, Split, hard_chain, made, mesh, with_batch_norm

from hardware.real.control.signals import deferred
from harness.errors import Diverged, UserError
from harness.problems.evaluation.classes import measure
from harness.runner.evaluation import live
from harness.runner.program.making import make_program
from harness.state.pretrained import silence_transformers

slow = pytest.mark.slow
COMMON = "hardware=cpu", "tracking=files", "budget.observations=3", "target.loss=null", *ADAMW
DILOCO = "algorithm=diloco", "algorithm.period=2"
OTHERS = {
    "ddp": Split(("algorithm=ddp",), 2, 2),
    "zero1": Split(("algorithm=zero1",), 2, 2),
    "gossip": Split(("algorithm=gossip",), 3, 3),
    "local_sgd": Split(("algorithm=local_sgd", "algorithm.period=2"), 2, 2),
    "diloco_over_fsdp": Split((*DILOCO, "algorithm/inner=fsdp", "algorithm.inner.num_workers=2"), 4, 4),
    "diloco_over_all_reduce": Split((*DILOCO, "algorithm/inner=all_reduce", "algorithm.inner.num_workers=2"), 4, 4),
    "distributed_optimizer": mesh(2, 2, 1, "algorithm.distributed_optimizer=true"),
}


def run(split, problem, folder, *more):
    setup = split(checked, problem, *COMMON, *more)[0]
    assert make_program(setup).evaluates_on_workers == ("evaluate_on=workers" in more)
    return outcome_of(setup, folder)


def losses(rows):
    return [{key: each for key, each in row.items() if not key.startswith(("time/", "perf/"))} for row in rows]


def assert_alike(split, problem, folder, *more):
    ours, theirs = (run(split, problem, folder / each, f"evaluate_on={each}", *more) for each in ("workers", "main"))
    assert (ours.failure, theirs.failure) == (None, None), getattr(ours.failure, "details", "")
    assert len(ours.rows) > 1
    for found, expected in zip(losses([*ours.rows, *ours.probes]), losses([*theirs.rows, *theirs.probes]), strict=True):
        assert found == pytest.approx(expected, rel=1e-10, abs=1e-20)
    assert ours.summary.get("comm/bytes_total") == theirs.summary.get("comm/bytes_total")
    assert_equal(*(load_file(folder / each / "model.safetensors") for each in ("workers", "main")), atol=1e-14)
    return ours


@pytest.mark.parametrize(
    "name", [each if each == "gpipe" else pytest.param(each, marks=slow) for each in SPLITS | OTHERS]
)
def test_evaluation_on_workers_equals_evaluation_of_snapshots_in_every_layout(name, tmp_path):
    assert_alike((SPLITS | OTHERS)[name], made(hard_chain, PLAN), tmp_path)


@slow
@pytest.mark.parametrize("name", ["fsdp", "gpipe", "ddp", "local_sgd"])
def test_buffers_come_from_the_workers_that_changed_them(name, tmp_path):
    assert_alike((SPLITS | OTHERS)[name], made(with_batch_norm), tmp_path)


@slow
@pytest.mark.parametrize("name", ["fsdp", "tensor_parallel"])
def test_parameters_may_be_read_outside_of_their_modules(name, tmp_path):
    assert_alike(SPLITS[name], made(Net, NET_PLAN), tmp_path)


@slow
def test_evaluation_on_workers_does_not_change_the_random_numbers_of_training(tmp_path):
    assert_alike(SPLITS["fsdp"], problem_of(Architecture(dropout=0.5, augmented=True)), tmp_path)


@slow
def test_probes_on_workers_locate_the_same_target_as_probes_of_snapshots(tmp_path):
    problem = problem_of(Architecture())
    with torch.no_grad():
        target = problem.evaluate(problem.build_model(torch.device("cpu"), 0))["train/loss"] - 0.05
    outcome = assert_alike(SPLITS["fsdp"], problem, tmp_path, f"target.loss={target}", "budget.epochs=8")
    assert outcome.summary["target/reached"] and len(outcome.probes) > 1


@dataclass(frozen=True)
class Shared(Own):
    """Its workers divide the batches, of which the last is smaller, and some workers get fewer."""

    shares_evaluation = True

    def evaluate(self, model):
        loss, accuracy = measure(model, [self.gather(each) for each in torch.arange(47).split(30)])
        return {"train/loss": loss, "eval/accuracy": accuracy}


@slow
def test_workers_share_out_the_evaluation_batches(tmp_path):
    assert_alike(mesh(3, 1, 1, SHARD), problem_of(Architecture(expert=True), kind=Shared), tmp_path)


@slow
def test_master_weights_are_saved_in_float32(tmp_path):
    words = "algorithm=torchtitan algorithm.mesh.tensor=1 algorithm.mesh.pipeline=1 hardware.num_workers=2"
    words += " problem=transformer_8b problem.fake=false problem.layers=1 problem.width=16 problem.hidden=16"
    words += " problem.heads=2 problem.key_value_heads=2 problem.vocabulary=16 problem.context=4 problem.samples=8"
    words += " algorithm.fused=false"
    for place in ("workers", "main"):
        setup = composed.checked(*words.split(), *COMMON, "budget.steps=2", f"evaluate_on={place}")[0]
        assert outcome_of(setup, tmp_path / place).failure is None
    ours, theirs = (load_file(tmp_path / place / "model.safetensors") for place in ("workers", "main"))
    assert {each.dtype for each in ours.values()} == {torch.float32}
    torch.testing.assert_close(ours, theirs, atol=0, rtol=0)


@dataclass(frozen=True)
class Synced(Own):
    """Its evaluation joins all ranks if there are any, as that of torchmetrics does."""

    def evaluate(self, model):
        if torch.distributed.is_initialized():
            raise RuntimeError("this would wait for ranks that do not evaluate")
        return super().evaluate(model)


@slow
def test_a_metric_that_syncs_across_ranks_sees_no_other_ranks(tmp_path):
    assert_alike(SPLITS["fsdp"], problem_of(Architecture(), kind=Synced), tmp_path)


@slow
@pytest.mark.parametrize("algorithm", ["fsdp problem.lora_rank=2", "pipeline algorithm.micro_batches=2"])
def test_transformers_loads_the_pretrained_model_that_workers_have_trained(algorithm, tmp_path):
    pytest.importorskip("peft")
    import transformers

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = transformers.LlamaConfig(vocab_size=256, initializer_range=0.5, **sizes)
    torch.manual_seed(0)
    with silence_transformers():
        transformers.LlamaForCausalLM(config).save_pretrained(tmp_path / "base")
    words = f"problem=huggingface problem.model={tmp_path / 'base'} problem.path={__file__} problem.tokenizer=bytes"
    words += " problem.max_samples=8 algorithm.learning_rate=0.01"
    words += f" problem.context=8 hardware.num_workers=2 budget.steps=3 weights.large_bytes=0 algorithm={algorithm}"
    setup = composed.checked(*words.split(), *COMMON)[0]
    outcome = outcome_of(setup, tmp_path / "run")
    assert make_program(setup).evaluates_on_workers and outcome.failure is None, outcome.failure
    with torch.no_grad(), silence_transformers():
        loaded = setup.problem.evaluate(transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "run"))
    assert outcome.summary["train/loss"] == pytest.approx(loaded["train/loss"])
    assert outcome.summary["train/loss"] < 0.999 * outcome.rows[0]["train/loss"]


@torch.no_grad()
def _loss(problem, file):
    (model := problem.build_model(torch.device("cpu"), 0)).load_state_dict(load_file(file))
    return problem.evaluate(model.eval())["train/loss"]


@slow
def test_a_run_that_ends_early_saves_its_model(tmp_path):
    more = "evaluate_on=workers", "budget.seconds=0.2", "budget.epochs=1e4", "budget.observations=1"
    outcome = run(SPLITS["fsdp"], problem := problem_of(Architecture()), tmp_path, *more)
    assert outcome.summary["train/loss"] == pytest.approx(_loss(problem, tmp_path / "model.safetensors"), rel=1e-12)


@slow
def test_a_run_that_diverges_leaves_no_weights(tmp_path):
    more = "evaluate_on=workers", "algorithm.learning_rate=1e300"
    assert isinstance(run(SPLITS["fsdp"], problem_of(Architecture()), tmp_path, *more).failure, Diverged)
    assert not [*tmp_path.glob("*.safetensors")]


def test_workers_that_cannot_wait_for_each_other_are_refused():
    with pytest.raises(UserError, match=r"algorithm=pipedream .*evaluate_on=main"):
        PIPEDREAM(checked, problem_of(Architecture()), "hardware=cpu", "evaluate_on=workers")


@dataclass(frozen=True)
class Failing(Own):
    def evaluate(self, model):
        raise OSError("the test set is gone")


@pytest.mark.parametrize("where", ["hardware=sim_ethernet", pytest.param("evaluate_on=workers", marks=slow)])
def test_the_weights_are_saved_before_the_last_evaluation(where, tmp_path):
    problem = problem_of(Architecture(), kind=Failing)
    words = [where, *COMMON[where.startswith("hardware") :], "budget.observations=1"]
    outcome = outcome_of(SPLITS["fsdp"](checked, problem, *words)[0], tmp_path)
    assert "the test set is gone" in str(outcome.failure)
    assert_equal(load_file(tmp_path / "model.safetensors"), by_pytorch(problem, "adamw"))


@dataclass(frozen=True)
class Endless(Own):
    """Its evaluation sends SIGTERM to the main process, and never ends."""

    main_pid: int = 0

    def evaluate(self, model):
        os.kill(self.main_pid, signal.SIGTERM)
        while True:
            super().evaluate(model)


@slow
@pytest.mark.parametrize("where", ["main", "workers"])
def test_a_signal_during_an_evaluation_saves_a_checkpoint(where, tmp_path, monkeypatch):
    monkeypatch.setattr(live, "GRACE_S", 0.2)
    problem = Endless(**vars(problem_of(Architecture())), main_pid=os.getpid())
    more = f"evaluate_on={where}", "checkpoint.every_s=1e3", "budget.epochs=1e5", "budget.observations=10000"
    with deferred():  # the evaluations after the run send it too
        outcome = run(SPLITS["fsdp"], problem, tmp_path, *more)
    assert (outcome.status, str(outcome.failure)) == ("interrupted", "after a last checkpoint")
    assert json.loads((tmp_path / "checkpoints" / "latest.json").read_text())["samples"] > 0
