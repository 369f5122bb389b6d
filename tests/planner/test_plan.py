"""`twinclock plan`, and the problems and machines that it takes."""

import json
import shlex
from itertools import product

import pytest
from commands import module
from composed import setup
from predicting import LLAMA, executed
from rich.console import Console

from harness.commands.plan import search, workers
from harness.commands.plan.answer import Answer
from harness.commands.plan.estimates import Estimates
from harness.commands.plan.layouts import Candidate, layouts
from harness.commands.plan.model import Model, on_one_gpu, probe
from harness.commands.plan.page import figure_of
from harness.commands.plan.preference import Standing, preferred
from harness.commands.plan.question import asked
from harness.commands.plan.simulation import predict
from harness.errors import UserError
from harness.runner.program.making import make_program
from harness.terminal.progress import Progress

FOUR = (*LLAMA, "hardware.num_workers=4")
A100S = "+hardware/compute@hardware.compute_from_rank.2=a100"


@pytest.fixture
def planned(monkeypatch):
    monkeypatch.setattr(workers, "count_workers", lambda: 0)

    def plan(*settings, batch=4, top=2, everything=False, folder=None, **money):
        question = asked(settings, batch, None, folder)
        return Answer(question, search.search(question, top, everything, Progress(Console(quiet=True))), top, **money)

    return plan


def run_of(command):
    """Return the metrics of a printed command."""
    return metrics_of(*[each for each in shlex.split(command) if "=" in each])


def metrics_of(*settings):
    composed = setup(*settings)
    return composed.machine.execute(make_program(composed), lambda samples: None).metrics


def test_layouts_divide_the_gpus_and_the_batch_and_keep_what_the_user_has_set():
    free = [each for each in layouts(asked(FOUR, 6, None, None)) if each.context == 1]
    assert {(each.data, each.tensor, each.pipeline) for each in free} == {
        (2, 2, 1),
        (2, 1, 2),
        (1, 4, 1),
        (1, 2, 2),
        (1, 1, 4),
    }
    assert {each.data * each.micro_batch * each.micro_batches for each in free} == {6}
    assert {each.sharding for each in free if each.data > 1} == {"none", "optimizer", "full"}
    pins = "algorithm.mesh.pipeline=2", "algorithm.checkpointing=true", "algorithm.shard_data=true"
    assert [*layouts(asked((*FOUR, *pins, "algorithm.mesh.context=1"), 6, 3, None))] == [
        Candidate(2, 1, 2, 3, 1, "full", True),
        Candidate(1, 2, 2, 3, 2, "none", True),
        Candidate(1, 2, 2, 3, 2, "none", True, stages=2),
    ]


def test_context_parallelism_is_tried_where_more_replicas_would_not_do_the_same():
    found = [each for each in layouts(asked(FOUR, 4, None, None)) if each.context > 1]
    assert {each.gpus for each in found} == {4}
    assert {(each.context, each.micro_batch) for each in found} == {(2, 1), (4, 1)}
    assert {each.sharding for each in found if each.data == 1} == {"none", "optimizer", "full"}
    fixed = [*layouts(asked((*FOUR, "algorithm.mesh.context=2"), 4, None, None))]
    assert {(each.context, each.micro_batch) for each in fixed} == {(2, 1), (2, 2), (2, 4)}


def test_only_what_a_framework_offers_is_searched_unless_the_user_sets_it():
    def choices(*settings):
        found = layouts(asked((*FOUR, *settings), 4, None, None))
        return {(each.sharding, each.checkpointing, each.stages, each.context) for each in found}

    assert choices("algorithm=nanotron") == {("none", False, 1, 1), ("optimizer", False, 1, 1)}
    assert {each[1] for each in choices("algorithm=nanotron", "algorithm.checkpointing=true")} == {True}
    assert {each[0] for each in choices("algorithm=torchtitan")} == {"none", "full"}


@pytest.mark.parametrize(
    ("standings", "order"),
    [
        ([(1.0, 0.2), (1.02, 0.4)], [1, 0]),  # a larger micro-batch gains little
        ([(1.0, 0.2), (1.05, 0.4)], [0, 1]),
        ([(1.0, 0.7), (1.01, 0.9)], [0, 1]),  # both have ample room
        ([(1.0, 0.05), (1.08, 0.2)], [1, 0]),  # a tight layout gives way to any tie
        ([(1.0, 0.05), (1.13, 0.2)], [1, 0]),  # and to a slightly slower one
        ([(1.0, 0.05), (1.3, 0.9), (1.2, 0.2)], [0, 2, 1]),
    ],
)
def test_among_ties_the_layout_with_room_to_spare_comes_first(standings, order):
    assert [*preferred([Standing(*each) for each in standings], error_frac=0.1)] == order


@pytest.mark.slow
def test_a_printed_command_predicts_the_printed_figures():
    question = asked((*FOUR, "problem.samples=1"), 4, None, None)
    layout = Candidate(2, 1, 2, 1, 2, "full", True, stages=2)
    found, run = predict(question, layout), run_of(layout.command(question))
    assert (found.step_s, found["steps"]) == (pytest.approx(run["predicted/step_s"], rel=1e-9), 1)
    # A problem keeps the first sample that it reads, if a run is the first to do so.
    assert found.memory_bytes == pytest.approx(run["predicted/peak_memory_bytes_max"], abs=2048)


def test_memory_by_kind_is_that_of_the_distributed_optimizer():
    question = asked((*FOUR, "problem.layers=1"), 4, None, None)
    kinds, count = (
        predict(question, Candidate(4, 1, 1, 1, 1, "optimizer", False)).memory_by_kind,
        question.setup.problem.num_parameters,
    )
    expected = {"weights": 2 * count, "gradients": 4 * count, "optimizer": 12 / 4 * count}
    assert {kind: kinds[kind] for kind in expected} == pytest.approx(expected, rel=0.02)  # the rotary table is kept too


@pytest.mark.slow
def test_the_search_finds_the_fastest_of_all_layouts(planned):
    wide = "problem.width=4096", "problem.hidden=8192", "problem.context=4096", "problem.layers=1"
    pins = "algorithm.checkpointing=false", "algorithm.mesh.context=1", "algorithm.distributed_optimizer=true"
    settings = *LLAMA, *wide, "hardware.num_workers=2", *pins
    some, every = planned(*settings, top=1, tokens=1e12, price=2.0), planned(*settings, everything=True)
    best = some.entries()[0]
    assert len(some.found.simulated) < len(every.found.simulated) == every.found.total
    assert best["step_s"] == every.entries()[0]["step_s"] < every.entries()[-1]["step_s"]
    assert best["days"] == pytest.approx(1e12 / (4 * 4096) * best["step_s"] / 86_400)
    assert best["cost"] == pytest.approx(best["days"] * 24 * 2 * 2.0)
    (limit,) = figure_of(some).layout.shapes
    assert limit.line.width > 0  # the template's default hides it


@pytest.mark.slow
def test_on_a_slow_network_interleaving_is_estimated_to_be_slower(planned, monkeypatch):
    made = []
    monkeypatch.setattr(search, "Estimates", lambda model: made.append(model) or Estimates(model))
    sizes = "problem.width=1024", "problem.hidden=4096", "problem.context=1024", "problem.layers=4"
    pins = "hardware.num_workers=2", "algorithm.mesh.pipeline=2", "algorithm.checkpointing=false"
    slow = "hardware.network.inside_bandwidth_bytes_per_s=1e8"
    question = planned(*LLAMA, *sizes, *pins, slow, top=1).question
    both = [Candidate(1, 1, 2, 1, 4, "none", False, stages) for stages in (1, 2)]
    estimated_s = [Estimates(made[0]).step_s(question, each) for each in both]
    simulated_s = [predict(question, each).step_s for each in both]
    assert estimated_s[1] > 2 * estimated_s[0] and simulated_s[1] > 2 * simulated_s[0]  # three times the messages


def estimates_of(question, *kinds):
    larger, *others = (predict(on_one_gpu(question), probe(*each)) for each in [(4, kinds[0]), *product([1], kinds)])
    return Estimates(Model(question, dict(zip(kinds, others, strict=True)), larger))


@pytest.mark.slow
@pytest.mark.parametrize(
    "layout",
    [
        Candidate(2, 1, 2, 2, 2, "optimizer", False),
        Candidate(1, 2, 2, 1, 4, "none", True, stages=2),
        Candidate(4, 1, 1, 1, 1, "full", "selective"),
        Candidate(1, 2, 1, 1, 4, "optimizer", False, context=2),
    ],
    ids=repr,
)
def test_the_estimate_of_memory_is_close_to_the_simulation(layout):
    question = asked((*FOUR, "problem.layers=5", "problem.context=2048", "problem.vocabulary=4096"), 8, None, None)
    peak = estimates_of(question, layout.checkpointing).peak(layout)
    # The estimate leaves out the buffers of messages, and the order in which FSDP frees its own.
    assert peak.state_bytes + peak.passing_bytes == pytest.approx(predict(question, layout).memory_bytes, rel=0.15)


@pytest.mark.slow
def test_if_the_logits_do_not_fit_it_advises_a_loss_in_chunks(planned):
    wide = *LLAMA, "problem.layers=1", "problem.context=8192", "problem.vocabulary=32768", "hardware.num_workers=1"
    small = "hardware.compute.memory_bytes=9e8", "algorithm=nanotron", "algorithm.mesh.pipeline=1"
    assert "set problem.loss_chunk_tokens=1024" in "".join(planned(*wide, *small, batch=1).remarks())
    assert planned(*wide, *small, "problem.loss_chunk_tokens=1024", batch=1).entries()


@pytest.mark.slow
def test_if_nothing_fits_it_names_the_shortage_and_the_fewest_gpus(planned):
    small = *LLAMA, "problem.context=8", "problem.layers=1", "algorithm.mesh.pipeline=1", "algorithm.checkpointing=true"
    answer = planned(*small, "hardware.num_workers=1", "hardware.compute.memory_bytes=1.1e7")
    larger, found = answer.found.larger
    assert answer.entries() == [] and (larger.gpus, found.missing_bytes <= 0) == (2, True)
    assert f"{answer.found.simulated[0].missing_bytes / 2**30:.3g} GiB more" in "".join(answer.lines())
    assert [line.partition(":")[0] for line in answer.lines() if "budget.epochs" in line] == ["1 GPU", "2 GPUs"]


@pytest.mark.linux("the planner's forked processes")
def test_the_command_writes_its_files(tmp_path):
    files = "--json", str(tmp_path / "a.json"), "--html", str(tmp_path / "a.html")
    pins = (
        "hardware.num_workers=2",
        "algorithm.mesh.pipeline=1",
        "algorithm.checkpointing=false",
        "algorithm.mesh.context=1",
    )
    done = module("harness.commands.plan", "--global-batch", "2", *LLAMA, "problem.layers=1", *pins, *files)
    entries = json.loads((tmp_path / "a.json").read_text())
    assert done.returncode == 0, done.stderr
    assert {"data", "tensor", "pipeline", "micro_batch", "step_s", "memory_bytes", "command"} <= entries[0].keys()
    assert [each["step_s"] for each in entries] == sorted(each["step_s"] for each in entries)
    assert (entries[0]["context"], entries[0]["expert"]) == (1, 1) and "expert" not in done.stdout
    assert entries[0]["free_bytes"] + entries[0]["memory_bytes"] == 8e10 and " free " in done.stdout
    assert entries[0]["command"] in done.stdout and entries[-1]["command"] in (tmp_path / "a.html").read_text()


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (("hardware.num_workers=4",), "needs a model"),
        ((*LLAMA, "hardware=sim_ethernet"), "hardware must be simulated GPUs"),
        ((*LLAMA, "algorithm=ddp"), "algorithm must be megatron"),
        ((*LLAMA, "algorithm.batch_size=2"), "follows from --global-batch"),
    ],
)
def test_what_a_plan_cannot_have_is_refused(settings, words):
    with pytest.raises(UserError, match=words):
        asked(settings, 4, None, None)


def decoder(folder, kind, **more):
    sizes = {"hidden_size": 64, "intermediate_size": 128, "num_attention_heads": 4, "num_key_value_heads": 2}
    config = {"model_type": kind, "num_hidden_layers": 2, "vocab_size": 256, "pad_token_id": 0, **sizes, **more}
    (folder / "config.json").write_text(json.dumps(config))
    return "problem=huggingface", f"problem.model={folder / 'config.json'}", "hardware.num_workers=4"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["llama", "qwen3", "gemma2", "mistral", "gpt2"])
def test_a_decoder_is_predicted_from_its_configuration_alone(tmp_path, kind):
    pytest.importorskip("peft")
    lora = ["problem.lora_rank=4"] * (kind in ("qwen3", "gpt2"))
    found = predict(asked((*decoder(tmp_path, kind), *lora), 2, None, None), Candidate(1, 2, 2, 1, 2, "none", False))
    assert found["mfu"] > 0 and found.metrics["sim/replayed_blocks"] > 0
    assert (found.memory_by_kind["optimizer"] < found.memory_by_kind["weights"]) == bool(lora)


def test_what_a_decoder_has_that_cannot_be_predicted_is_named(tmp_path, planned):
    pytest.importorskip("transformers")
    with pytest.raises(UserError, match="recurrent layers"):
        planned(*decoder(tmp_path, "mamba"))
    scaled = asked(decoder(tmp_path, "granite"), 4, None, None)  # a chain would leave out the factor of its embeddings
    assert "does more than call one layer" in predict(scaled, Candidate(2, 1, 2, 1, 2, "optimizer", False))


@pytest.mark.slow
def test_experts_are_planned_with_dense_first_layers_that_no_pipeline_divides(tmp_path, planned):
    pytest.importorskip("transformers")
    experts = {
        "n_routed_experts": 4,
        "num_experts_per_tok": 2,
        "moe_intermediate_size": 32,
        "n_group": 1,
        "topk_group": 1,
    }
    layers = {"num_hidden_layers": 5, "first_k_dense_replace": 1, "num_key_value_heads": 4}
    settings = *decoder(tmp_path, "deepseek_v3", **experts, **layers), "algorithm.checkpointing=false"
    assert {each.expert for each in layouts(asked(settings, 4, None, None))} == {1, 2, 4}
    answer = planned(*settings, "algorithm.mesh.expert=2", "algorithm.mesh.pipeline=2", top=1)
    first, text = answer.entries()[0], "\n".join(answer.lines())
    assert first["expert"] == 2 and " expert " in text and "assumed to be evenly loaded" in text
    assert run_of(first["command"])["predicted/step_s"] == pytest.approx(first["step_s"], rel=1e-9)


def test_any_problem_can_be_predicted_without_values():
    run = "algorithm=all_reduce", "hardware=sim_dgx", "hardware.num_workers=2", "problem=digits_mlp"
    fake = metrics_of(*run, "+problem.fake=true")
    assert fake["predicted/step_s"] > 0 and fake["predicted/mfu"] > 0


@pytest.mark.slow
def test_in_a_mixed_cluster_each_rank_has_the_speed_and_the_memory_of_its_kind():
    run = "algorithm=all_reduce", "hardware.num_workers=4", "problem.layers=1", "problem.width=4096"
    mixed = executed(*run, A100S, "hardware.compute_from_rank.2.memory_bytes=1e6")[1]
    fast, slow = (executed(*run, f"hardware/compute={kind}")[1].workers[0].compute_s for kind in ("h100", "a100"))
    assert [each.compute_s for each in mixed.workers] == pytest.approx([fast, fast, slow, slow], rel=0.01)
    assert "rank 2 needs" in str(mixed.failure)
