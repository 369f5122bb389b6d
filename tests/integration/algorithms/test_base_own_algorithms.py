"""Users' own data parallel and sharded algorithms, written as PyTorch's tutorials would, equal the plain loop."""

import gc
import weakref
from dataclasses import dataclass, replace
from typing import ClassVar

import predicting
import pytest
import torch
import torch.distributed as dist
from own_models import EVERYTHING, Architecture, assert_equal, by_pytorch, checked, problem_of
from run_models import average_snapshots, restore_models
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

from algorithms.parts.optimizers.built_in import Adam, FlatOptimizer
from harness.runner.program.making import make_program
from tests.integration.algorithms.test_algorithms_resume import assert_same, saved_and_resumed, saving
from twinclock import FlatModel, GradientAlgorithm, UserError, flatten_

slow = pytest.mark.slow


@dataclass(frozen=True)
class Own(GradientAlgorithm):
    synchronous: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    habit: str = ""


@dataclass(frozen=True)
class WithTorchOptimizer(Own):
    tracks_state: ClassVar[bool] = True

    def train(self, worker, problem):
        weights, gradient = flatten_(model := problem.build_model(worker.device, worker.seed))
        optimizer = torch.optim.AdamW(model.parameters(), self.learning_rate, weight_decay=0.1)
        worker.state.track(weights=weights, optimizer=optimizer)
        for batch in worker.batches(problem, self.batch_size):
            for number, micro_batch in enumerate(batch.chunk(self.accumulate)):
                loss = problem.loss(model, micro_batch) / self.accumulate
                if self.habit == "before backward" and number == 0:
                    model.zero_grad()
                loss.backward()
            dist.all_reduce(gradient)
            gradient /= worker.num_workers
            optimizer.step()
            if self.habit == "after the step":
                optimizer.zero_grad()
            elif self.habit == "in place":
                gradient.zero_()
            worker.observe(weights, samples=len(batch))


@dataclass(frozen=True)
class WithFlatModel(Own):
    def train(self, worker, problem):
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
        adamw = Adam(0.1, 0.9, 0.999, 1e-8, decoupled=True)
        optimizer = FlatOptimizer(adamw, model.weights, model.gradient, self.learning_rate)
        for batch in worker.batches(problem, self.batch_size):
            if self.habit == "before backward":
                model.module.zero_grad()
            model.backward(batch)
            dist.all_reduce(model.gradient)
            model.gradient /= worker.num_workers
            model.step(optimizer)
            worker.observe(model.weights, samples=len(batch))


@dataclass(frozen=True)
class Sharded(Own):
    splits_model: ClassVar[bool] = True

    replicas: int = 1

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        shape = (self.replicas, worker.num_workers // self.replicas)
        mesh = init_device_mesh(worker.device.type, shape, mesh_dim_names=("replicate", "shard"))
        for module in (model[0], model):
            fully_shard(module, mesh=mesh if self.replicas > 1 else mesh["shard"])
        optimizer = torch.optim.AdamW(model.parameters(), self.learning_rate, weight_decay=0.1)
        for batch in worker.batches(problem, self.batch_size):
            problem.loss(model, batch).backward()
            optimizer.step()
            optimizer.zero_grad()
            flat_shard = next(model.parameters()).to_local().detach().flatten()
            worker.observe(flat_shard if self.habit == "flat" else model, samples=len(batch))


@dataclass(frozen=True)
class Undeclared(Sharded):
    splits_model: ClassVar[bool] = False


def executed(kind, problem, *overrides, workers=2, **settings):
    setup, _ = checked(problem, "algorithm=all_reduce", *overrides, workers=workers)
    setup = replace(setup, algorithm=kind(setup.algorithm.learning_rate, setup.algorithm.batch_size, **settings))
    return setup.machine.execute(make_program(setup), lambda samples: None)


def final_weights(execution, problem, workers=2):
    assert execution.failure is None, execution.failure
    ((model,),) = restore_models(problem, 0, average_snapshots(execution.observations, workers)[0][-1:])
    return model.state_dict()


@pytest.mark.parametrize(
    ("kind", "habit", "accumulate", "hardware"),
    [
        (WithTorchOptimizer, "after the step", 1, "sim_ethernet"),
        (WithTorchOptimizer, "before backward", 2, "sim_ethernet"),
        (WithFlatModel, "", 1, "sim_ethernet"),
        (WithFlatModel, "before backward", 2, "sim_ethernet"),
        pytest.param(WithTorchOptimizer, "after the step", 2, "cpu", marks=slow),
        pytest.param(WithFlatModel, "", 2, "cpu", marks=slow),
    ],
)
def test_a_bare_all_reduce_equals_the_plain_loop_with_unused_parameters(kind, habit, accumulate, hardware):
    problem = problem_of(EVERYTHING)
    execution = executed(kind, problem, f"hardware={hardware}", habit=habit, accumulate=accumulate)
    assert_equal(final_weights(execution, problem), by_pytorch(problem, "adamw"))


def test_zero_grad_has_the_same_prediction_as_zeroing_in_place():
    def predicted(habit):
        setup = predicting.setup_of("algorithm=all_reduce", "hardware.num_workers=2", "problem.layers=1")
        setup = replace(setup, algorithm=WithTorchOptimizer(0.1, 2, habit, accumulate=2))
        metrics = setup.machine.execute(make_program(setup), lambda samples: None).metrics
        return metrics["predicted/step_s"], metrics["predicted/peak_memory_bytes_max"]

    (step_s, memory_bytes), expected = predicted("after the step"), predicted("in place")
    # The gradient is zeroed inside the backward pass, where that one launch takes the host longer.
    assert step_s == pytest.approx(expected[0], rel=0.01) and memory_bytes == expected[1]


def test_zero_grad_of_some_parameters_keeps_the_gradients_of_the_others():
    _, gradient = flatten_(model := nn.Linear(2, 1))
    for _ in range(2):
        torch.optim.SGD([model.weight]).zero_grad()
        model(torch.ones(2)).backward()
    assert gradient.tolist() == [1, 1, 2]


def test_flattening_a_model_again_rebinds_its_gradients_and_leaves_no_reference_cycle():
    flatten_(model := nn.Linear(2, 1))
    _, gradient = flatten_(model)
    model.zero_grad()
    model(torch.ones(2)).backward()
    assert gradient.tolist() == [1, 1, 1]
    gc.disable()
    try:
        weight = weakref.ref(model.weight)
        del model
        assert weight() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("attribute", ["grad", "data"])
@pytest.mark.parametrize("then", ["backward", "step"])
def test_replacing_a_tensor_of_a_flattened_model_is_refused(attribute, then):
    flatten_(model := nn.Linear(2, 1))
    setattr(model.bias, attribute, torch.zeros(1))
    with pytest.raises(UserError, match=rf"replaced bias\.{attribute}, .* parameter\.{attribute}\.copy_"):
        model(torch.ones(2)).backward() if then == "backward" else torch.optim.SGD(model.parameters()).step()


@pytest.mark.slow(except_for=["3-1-sim_ethernet"])
@pytest.mark.parametrize(
    ("workers", "replicas", "hardware"),
    [
        (3, 1, "sim_ethernet"),  # of 4 rows the last worker has none
        (4, 2, "sim_ethernet"),  # 5 rows in uneven shards
        pytest.param(1, 1, "sim_ethernet", marks=slow),
        pytest.param(2, 1, "cpu", marks=slow),
    ],
)
def test_snapshots_of_a_model_under_fully_shard_match_plain_pytorch(workers, replicas, hardware):
    problem = problem_of(Architecture(width=5, depth=3, frozen=1))
    execution = executed(Sharded, problem, f"hardware={hardware}", workers=workers, replicas=replicas)
    assert_equal(final_weights(execution, problem, workers), by_pytorch(problem, "adamw"))


@pytest.mark.parametrize(
    ("kind", "habit", "message"),
    [(Sharded, "flat", "given 8 of the model's 60 .* `part`"), (Undeclared, "", "splits_model.* in Undeclared")],
)
def test_a_shard_that_cannot_be_joined_is_refused(kind, habit, message):
    failure = executed(kind, problem_of(Architecture()), habit=habit).failure
    with pytest.raises(UserError, match=message):
        raise failure


@pytest.mark.parametrize("habit", ["in place", pytest.param("after the step", marks=slow)])
def test_a_loop_with_unused_parameters_resumes_bit_for_bit(habit, tmp_path):
    setup, _ = checked(problem_of(EVERYTHING), "algorithm=all_reduce", *saving(2))
    algorithm = WithTorchOptimizer(setup.algorithm.learning_rate, setup.algorithm.batch_size, habit=habit)
    assert_same(*saved_and_resumed(replace(setup, algorithm=algorithm), tmp_path))
