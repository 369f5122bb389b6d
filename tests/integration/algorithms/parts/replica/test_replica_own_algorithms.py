"""Algorithms over a replica need only public names, and their guards follow from what they use."""

import ast
import subprocess
import sys
from dataclasses import dataclass, fields, replace
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from own_models import EVERYTHING, Architecture, assert_equal, by_pytorch, checked, problem_of
from run_models import average_snapshots, restore_models

import twinclock
from algorithms.parts.compression.averaging import WholeMean
from algorithms.parts.compression.compressor import Uncompressed
from harness.core.checkpoints.folder import Checkpoint
from harness.core.checkpoints.spent import Spent
from harness.records.dependencies import _is_loose
from harness.runner.program.making import make_program
from twinclock import DataParallel, GradientAlgorithm, ServerAlgorithm, SharedModelAlgorithm, SharedReplica
from twinclock_imports import PACKAGES, ROOT
from twinclock_imports.shared_names import BEGIN


@pytest.mark.parametrize("name", ["all_reduce", "local_sgd", "gossip", "hogwild", "parameter_server"])
def test_a_file_to_copy_imports_no_internal_module(name):
    nodes = [*ast.walk(ast.parse(Path(ROOT, "algorithms", f"{name}.py").read_text()))]
    modules = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    assert {each for each in modules if each.startswith((*PACKAGES, "twinclock"))} == {"twinclock"}


def test_a_folder_named_twinclock_does_not_hide_the_public_names(tmp_path):
    (tmp_path / "twinclock").mkdir()
    code = f"{BEGIN}; from twinclock import UserError"
    assert subprocess.run([sys.executable, "-c", code], cwd=tmp_path, check=False).returncode == 0


def test_the_module_of_public_names_is_not_taken_for_code_of_the_user():
    assert not _is_loose(twinclock.__file__)


def train_variant(problem, make_variant, *overrides, workers=2):
    composed, _ = checked(problem, *overrides, workers=workers)
    composed = replace(composed, algorithm=make_variant(composed.algorithm))
    execution = composed.machine.execute(make_program(composed), lambda samples: None)
    assert execution.failure is None, execution.failure
    ((model,),) = restore_models(problem, 0, average_snapshots(execution.observations, workers)[0][-1:])
    return model.state_dict()


def read_settings(algorithm):
    """Return the settings of `all_reduce` that any `DataParallel` has."""
    return {field.name: getattr(algorithm, field.name) for field in fields(DataParallel)}


class WithTorchOptimizer(DataParallel):
    def train(self, worker, problem):
        replica = self.replica(worker, problem)
        optimizer = torch.optim.AdamW(replica.module.parameters(), self.learning_rate, weight_decay=0.1)
        gradient, _ = replica.gradient()
        for batch in replica.batches():
            replica.backward(batch)
            dist.all_reduce(gradient)
            gradient /= replica.count
            optimizer.step()
            optimizer.zero_grad()
            replica.observe(batch)


def test_the_module_of_a_replica_keeps_its_flat_gradient_after_zero_grad():
    problem = problem_of(EVERYTHING)
    found = train_variant(problem, lambda usual: WithTorchOptimizer(**read_settings(usual)), "algorithm=all_reduce")
    assert_equal(found, by_pytorch(problem, "adamw"))


class WithPlainBaseline(DataParallel):
    @property
    def known_settings(self):
        return replace(super().known_settings, optimizer=None)


def test_the_optimizer_of_the_baseline_does_not_change_the_step():
    problem = problem_of(Architecture())
    chosen = "algorithm=all_reduce", "algorithm/optimizer=momentum"
    found = train_variant(problem, lambda usual: WithPlainBaseline(**read_settings(usual)), *chosen)
    assert_equal(found, train_variant(problem, lambda usual: usual, *chosen))


@pytest.mark.parametrize("has_teacher", [False, True])
def test_writes_of_an_algorithm_are_not_taken_for_writes_of_the_model(has_teacher):
    class Writing(twinclock.OuterAlgorithm):
        synchronous = decentralised = True

        def train(self, worker, problem):
            replica = self.replica(worker, problem)
            model = problem.build_model(worker.device, worker.seed) if has_teacher else replica.module
            for batch in replica.batches():
                replica.train(batch)
                for parameter in model.parameters():
                    parameter.data.clamp_(-1e9, 1e9)
                replica.observe(batch)

    def make_variant(usual):
        return Writing(usual.learning_rate, usual.batch_size, inner=usual.inner)

    problem = problem_of(Architecture())
    found = train_variant(problem, make_variant, "algorithm=local_sgd", "algorithm/inner=all_reduce")
    assert_equal(found, by_pytorch(problem, "sgd"))


@dataclass(frozen=True)
class SharedSteps(SharedModelAlgorithm, GradientAlgorithm):
    def train(self, worker, problem):
        replica = SharedReplica(self, worker, problem)
        for batch in replica.batches():
            replica.pull()
            replica.train(batch)
            replica.observe(batch)


def test_the_step_of_a_shared_replica_is_plain_sgd():
    problem = problem_of(Architecture())
    chosen = "algorithm=hogwild", "hardware=sim_numa2"

    def make_variant(usual):
        return SharedSteps(**{key: value for key, value in vars(usual).items() if key != "optimizer"})

    found = train_variant(problem, make_variant, *chosen, workers=1)
    assert_equal(found, by_pytorch(problem, "sgd"))


@dataclass(frozen=True)
class Alternating(ServerAlgorithm):
    synchronous = True

    def train(self, worker, problem):
        replica = self.replica(worker, problem, steps=False)
        servers = self.connect(worker, replica)
        for batch in replica.batches():
            replica.backward(batch)
            servers.send_gradient(*replica.gradient())
            replica.zero_grad()
            replica.weights.write(servers.receive_weights())
            replica.observe(batch)
        servers.disconnect()

    def serve(self, worker, problem):
        server = self.build_server(worker, problem)
        for number, sender in enumerate(server.receive_pushes()):
            if sender is not None and number % 2:
                server.apply_push(self.learning_rate)
            elif sender is not None:
                server.collect_push()
            server.apply_mean(self.learning_rate)
            server.answer(server.waiting)


def test_a_server_may_apply_some_pushes_and_collect_others():
    def make_variant(usual):
        return Alternating(usual.learning_rate, usual.batch_size, num_servers=1)

    problem = problem_of(Architecture())
    found = train_variant(problem, make_variant, "algorithm=parameter_server", workers=1)
    assert_equal(found, by_pytorch(problem, "sgd"))


def test_all_reduce_calls_a_lossless_compression_of_the_user():
    lengths = []

    class Counting(WholeMean):
        def average_(self, vector):
            lengths.append(len(vector))
            super().average_(vector)

    class Lossless(Uncompressed):
        def averaging_of(self, shapes, worker, group=None):
            return Counting(group)

    train_variant(
        problem_of(Architecture()), lambda usual: replace(usual, compression=Lossless()), "algorithm=all_reduce"
    )
    assert lengths == [60] * 10


@pytest.mark.parametrize(("inner", "fits"), [("none", True), ("fsdp", False)])
def test_a_checkpoint_without_a_mesh_fits_replicas_of_one_worker(inner, fits):
    saved = Checkpoint(1, 10, 1, Spent(), layout="ChocoSGD, 4 ranks on cpu")
    composed, _ = checked(problem_of(Architecture()), "algorithm=choco_sgd", f"algorithm/inner={inner}", workers=4)
    assert saved.has_layout(make_program(composed).layout(4), "cpu") == fits
    assert not saved.has_layout(make_program(composed).layout(4), "cuda")
