"""Algorithms that split a model train users' models as plain PyTorch does."""

from dataclasses import replace
from functools import partial

import plain_loop
import pytest
import torch
from hypothesis import Phase, given, settings
from own_models import (
    LEARNING_RATE,
    OPTIMIZERS,
    architectures,
    assert_equal,
    by_pytorch,
    by_twinclock,
    checked,
    executed,
    job,
    problem_of,
)
from split_models import (
    CHECKPOINTING,
    NET_PLAN,
    PIPEDREAM,
    PLAN,
    SHARD,
    SPLITS,
    Block,
    Net,
    Planned,
    Router,
    frozen_start,
    hard_chain,
    made,
    mesh,
    pipeline,
    with_batch_norm,
    with_dropout,
)
from torch import nn

from algorithms.parts.fsdp.blocks import find_blocks
from harness.runner.program.making import make_program


def assert_plain(split, problem, *more, optimizer="groups", atol=1e-10):
    found = split(by_twinclock, problem, *OPTIMIZERS[optimizer], "algorithm.max_grad_norm=0.3", *more)
    assert_equal(found, by_pytorch(problem, optimizer, max_grad_norm=0.3), atol)


@pytest.mark.slow(except_for=["zero_bubble"])
@pytest.mark.parametrize("name", SPLITS)
def test_tied_frozen_and_unused_parameters_match_plain_pytorch_with_groups_and_clipping(name):
    assert_plain(SPLITS[name], made(hard_chain, PLAN))


@pytest.mark.slow(except_for=["neighbours"])
@pytest.mark.parametrize("split", [SPLITS["one_f_one_b"], pipeline("gpipe", 5)], ids=["neighbours", "apart"])
def test_tied_gradients_do_not_deadlock_under_nccl(split):
    assert_plain(split, made(hard_chain), "hardware=sim_dgx", "hardware.protocol.buffer_bytes=0")


@pytest.mark.slow(except_for=["one_f_one_b"])
@pytest.mark.parametrize("name", ["fsdp", "fsdp_plain", "one_f_one_b"])
def test_real_processes_skip_unused_and_sum_tied_parameters(name):
    assert_plain(SPLITS[name], made(hard_chain), "hardware=cpu")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["fsdp", "fsdp_plain", "zero_bubble"])
@settings(max_examples=5, derandomize=True, deadline=None, database=None, phases=[Phase.generate])
@given(architecture=architectures)
def test_random_architectures_train_as_in_plain_pytorch_when_split(name, architecture):
    assert_plain(SPLITS[name], problem_of(architecture))


@pytest.mark.slow(except_for=["tensor_parallel"])
@pytest.mark.parametrize("name", ["fsdp", "fsdp_plain", "tensor_parallel", "one_f_one_b", "3d_sharded"])
def test_a_non_elementwise_optimizer_with_accumulation_matches_plain_pytorch(name):
    assert_plain(SPLITS[name], made(hard_chain, PLAN), "algorithm.accumulate=2", optimizer="adafactor")


def test_muon_on_uneven_fsdp_shards_matches_plain_pytorch():
    # One last bit of its bfloat16 update is 2**-8 of the learning rate.
    split = replace(SPLITS["fsdp"], workers=3, replicas=3)
    assert_plain(split, made(frozen_start), optimizer="muon", atol=LEARNING_RATE * 2**-8)


def test_pipedream_on_one_worker_matches_plain_pytorch():
    assert_plain(replace(PIPEDREAM, workers=1), made(hard_chain), optimizer="adamw")


@pytest.mark.slow(except_for=["fsdp_plain", "tensor_parallel"])
@pytest.mark.parametrize("name", ["fsdp", "fsdp_plain", "tensor_parallel", "hsdp", "2d"])
def test_a_split_module_that_is_not_sequential_matches_plain_pytorch(name):
    assert_plain(SPLITS[name], made(Net, NET_PLAN), optimizer="adamw")


def test_blocks_are_the_modules_with_self_contained_parameters():
    model = Net()
    assert find_blocks(model, made(Net))[1] == [model.viewed, *model.blocks, model.head]


def test_fsdp_trains_a_model_whose_ranks_call_different_modules():
    assert_plain(SPLITS["fsdp"], made(Router))
    assert "gathered all at once" in "".join(SPLITS["fsdp"](checked, made(Router))[1])


class DetachesSometimes(nn.Linear):
    def forward(self, x):
        routed = x[:, :1] > 1
        return super().forward(torch.where(routed, x, x.detach()) if routed.any() else x.detach())


def detaching():
    first = nn.Linear(4, 4, bias=False)
    nn.init.eye_(first.weight).data *= 0.7  # so that only the routed samples stay above 1
    return nn.Sequential(first, DetachesSometimes(4, 4))


@pytest.mark.parametrize("name", ["fsdp", "fsdp_plain"])
def test_layers_before_a_detached_input_count_as_unused(name):
    assert_plain(SPLITS[name], made(detaching))


@pytest.mark.parametrize("split", [SPLITS["one_f_one_b"], PIPEDREAM], ids=["pipeline", "pipedream"])
def test_a_pipeline_fails_if_a_stage_input_gets_no_gradient(split):
    setup, _ = split(checked, made(detaching), *OPTIMIZERS["adamw"])
    assert "stage 1 no gradient" in str(setup.machine.execute(make_program(setup), lambda samples: None).failure)


def test_zero_bubble_trains_a_weight_that_one_stage_uses_twice():
    def make():
        model = nn.Sequential(*(nn.Linear(4, 4) for _ in range(4)))
        model[3].weight = model[2].weight
        return model

    assert_plain(SPLITS["zero_bubble"], made(make))


def test_zero_bubble_calls_post_accumulate_grad_hooks():
    def keep_upper_triangle(parameter):
        parameter.grad.triu_()

    def make():
        model = nn.Sequential(*(nn.Linear(4, 4) for _ in range(4)))
        model[3].weight.register_post_accumulate_grad_hook(keep_upper_triangle)
        return model

    assert_plain(SPLITS["zero_bubble"], made(make))


@pytest.mark.parametrize("name", ["fsdp_plain", "one_f_one_b"])
def test_a_layer_may_overwrite_its_input(name):
    problem = made(lambda: nn.Sequential(nn.Linear(4, 4), nn.Sequential(nn.ReLU(inplace=True), nn.Linear(4, 4))))
    assert_plain(SPLITS[name], problem)


def test_a_replicated_parameter_between_column_and_row_parallel_layers_gets_a_summed_gradient():
    problem = made(lambda: nn.Sequential(Block(nn.PReLU())), PLAN | {"0.inside": "partial"})
    assert_plain(SPLITS["tensor_parallel"], problem)


@pytest.mark.slow(except_for=["dream"])
@pytest.mark.parametrize("split", [SPLITS["zero_bubble"], PIPEDREAM, mesh(2, 1, 2, SHARD)], ids=["zero", "dream", "3d"])
def test_a_frozen_first_stage_gets_no_gradients(split):
    problem = made(frozen_start)
    done, (model,) = split(executed, problem, *OPTIMIZERS["adamw"])
    assert_equal(model.state_dict(), by_pytorch(problem, "adamw"))  # PipeDream's last stage is never stale
    assert split.replicas > 1 or [worker.sent_bytes for worker in done.workers] == [problem.data[0].nbytes, 0]


def test_frozen_parameters_are_sent_only_if_they_are_sharded():
    def sent(make, *more):
        done, (model,) = SPLITS["fsdp"](executed, made(make), *more)
        assert_equal(model.state_dict(), by_pytorch(made(make), "sgd"))
        return done.workers[0].sent_bytes

    assert sent(lambda: frozen_start()[2:]) == sent(frozen_start) < sent(frozen_start, "algorithm.shard_frozen=true")


class InMicroBatches(nn.Module):
    def __init__(self, model, count):
        super().__init__()
        self.model, self.count = model, count

    def forward(self, inputs):
        return torch.cat([self.model(each) for each in inputs.tensor_split(self.count)])


@pytest.mark.slow(except_for=["pipedream"])
@pytest.mark.parametrize(
    ("split", "count", "more"),
    [
        (SPLITS["gpipe"], 5, ["algorithm.balance=measured"]),  # 5 do not divide the batch
        (mesh(1, 2, 2, CHECKPOINTING), 2, ["algorithm/pipeline_schedule=zero_bubble"]),
        (replace(PIPEDREAM, workers=1), 1, []),
    ],
    ids=["measured", "checkpointed", "pipedream"],
)
def test_buffers_are_updated_once_for_each_micro_batch(split, count, more):
    problem = made(with_batch_norm, PLAN)
    model, batches = job(problem)
    plain_loop.train(InMicroBatches(model, count), batches, "sgd", LEARNING_RATE)
    assert_equal(split(by_twinclock, problem, *more), model.state_dict())


def test_fsdp_matches_ddp_with_batch_norm_and_dropout():
    problem = made(lambda: with_dropout() + with_batch_norm(), augmented=True)
    expected = by_twinclock(problem, "algorithm=ddp")
    assert_equal(by_twinclock(problem, "algorithm=fsdp", CHECKPOINTING), expected)
    assert_equal(by_twinclock(problem, "algorithm=fsdp_plain"), expected)


class Shuffled(Planned):
    """An augmentation that leaves the loss as it is, if inputs and targets get the same one."""

    def gather(self, samples):
        return super().gather(samples[torch.randperm(len(samples))])


@pytest.mark.slow(except_for=["tensor"])
@pytest.mark.parametrize(
    ("split", "more"),
    [(mesh(1, 2, 2), []), (PIPEDREAM, []), (SPLITS["tensor_parallel"], []), (SPLITS["gpipe"], ["data=streamed"])],
    ids=["3d", "pipedream", "tensor", "streamed"],
)
def test_ranks_that_read_the_same_batch_get_the_same_augmentation(split, more):
    problem = made(frozen_start, PLAN, kind=Shuffled)
    assert_equal(split(by_twinclock, problem, *more), by_pytorch(problem, "sgd"))


def test_dropout_masks_differ_between_shards_and_not_between_replicas():
    masks = {}

    def note(name, module, inputs, output):
        if len(output) == 12:  # no dry run
            masks.setdefault((name, torch.distributed.get_rank()), []).append(str(output == 0))

    def make():
        model = with_dropout()
        for name in ("inside", "after"):
            getattr(model[0], name).register_forward_hook(partial(note, name))
        return model

    SPLITS["tensor_parallel"](executed, made(make, PLAN))
    assert masks["after", 0] == masks["after", 1]
    assert len({*masks["inside", 0], *masks["inside", 1]}) == 10


@pytest.mark.slow
@pytest.mark.parametrize("other", [CHECKPOINTING, "hardware=cpu"])
def test_random_numbers_are_the_same_with_checkpointing_and_on_real_or_simulated_hardware(other):
    problem, split = made(with_dropout, PLAN, augmented=True), mesh(1, 2, 2)
    assert_equal(split(by_twinclock, problem, other), split(by_twinclock, problem))


@pytest.mark.slow(except_for=["tensor_parallel"])
@pytest.mark.parametrize("name", ["fsdp", "fsdp_plain", "model_parallel", "tensor_parallel", "pipedream"])
def test_split_models_under_autocast_match_plain_pytorch(name):
    """Settings in which the order of sums is that of plain PyTorch, so that rounding to bfloat16 is too."""

    def make():
        return nn.Sequential(nn.Linear(4, 4), Block(), nn.Linear(4, 4))

    problem = made(make, PLAN, "float32")
    split = replace(SPLITS.get(name, PIPEDREAM), workers=3 if name == "model_parallel" else 1, replicas=1)
    found = split(by_twinclock, problem, "algorithm.autocast=bfloat16")
    assert_equal(found, by_pytorch(problem, "sgd", autocast=True), 1e-7)
    assert (found["2.weight"] - by_pytorch(problem, "sgd")["2.weight"]).abs().max() > 1e-6
