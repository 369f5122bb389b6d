"""Schedulers of torch give the weights of a plain loop that calls `scheduler.step()` after each `optimizer.step()`."""

from functools import partial
from itertools import product

import composed
import own_models
import plain_loop
import pytest
import torch
from commands import command
from own_models import LEARNING_RATE, STEPS, Architecture, assert_equal, by_twinclock, checked, job, problem_of
from pages import arguments, shown, write_study
from torch.nn.functional import cross_entropy
from torch.optim import lr_scheduler as lr

from algorithms.parts.optimizers.schedules import Linear, WarmupStableDecay
from harness.errors import UserError
from harness.runner.baselines.setups import make_baseline
from tests.integration.algorithms.test_algorithms_resume import NEEDS


class Planned(own_models.Own):
    def tensor_plan(self):
        return {"2": "column"}


PROBLEM, TORCH = problem_of(Architecture(norm="LayerNorm"), kind=Planned), "torch.optim.lr_scheduler"


def halved(step, every=1):
    return 0.5 ** (step // every)


class Decaying(lr.LRScheduler):
    """A user's scheduler, which also sets the weight decay."""

    def get_lr(self):
        for group in self.optimizer.param_groups:
            group["weight_decay"] = 0.3 * (self.last_epoch % 2)
        return [each / (1 + self.last_epoch) for each in self.base_lrs]


def warmed_up(optimizer, num_warmup_steps, num_training_steps):
    return lr.LambdaLR(optimizer, lambda step: min(step / num_warmup_steps, 1 - step / num_training_steps))


NESTED = f"[{{_target_:{TORCH}.LinearLR,total_iters:40%}},{{_target_:{TORCH}.ExponentialLR,gamma:0.5}}]"
SCHEDULERS = {  # the name and options that a user types, and the same in a plain loop
    "one_cycle": (f"{TORCH}.OneCycleLR", "max_lr:0.1", lambda o: lr.OneCycleLR(o, 0.1, STEPS)),
    "two_peaks": (f"{TORCH}.OneCycleLR", "max_lr:[0.2,0.1]", lambda o: lr.OneCycleLR(o, [0.1, 0.2], STEPS)),
    "by_epochs": (f"{TORCH}.OneCycleLR", "epochs:1", lambda o: lr.OneCycleLR(o, LEARNING_RATE, STEPS)),
    "cyclic": (f"{TORCH}.CyclicLR", "base_lr:0.01,max_lr:0.1,step_size_up:2", lambda o: lr.CyclicLR(o, 0.01, 0.1, 2)),
    "cosine": (f"{TORCH}.CosineAnnealingLR", "eta_min:0.01", lambda o: lr.CosineAnnealingLR(o, STEPS, 0.01)),
    "lambda": (f"{TORCH}.LambdaLR", f"lr_lambda:{__name__}.halved", lambda o: lr.LambdaLR(o, halved)),
    "partial": (
        f"{TORCH}.LambdaLR",
        f"lr_lambda:{{_target_:{__name__}.halved,every:2}}",
        lambda o: lr.LambdaLR(o, partial(halved, every=2)),
    ),
    "sequential": (
        f"{TORCH}.SequentialLR",
        f"schedulers:{NESTED},milestones:[40%]",
        lambda o: lr.SequentialLR(o, [lr.LinearLR(o, total_iters=2), lr.ExponentialLR(o, 0.5)], [2]),
    ),
    "chained": (
        f"{TORCH}.ChainedScheduler",
        f"schedulers:{NESTED}",
        lambda o: lr.ChainedScheduler([lr.LinearLR(o, total_iters=2), lr.ExponentialLR(o, 0.5)]),
    ),
    "own": (f"{__name__}.Decaying", "", Decaying),
    "factory": (f"{__name__}.warmed_up", "num_warmup_steps:2", lambda o: warmed_up(o, 2, STEPS)),
}
# the settings with which an algorithm is minibatch SGD, its workers, and how many of them divide the batch
ALGORITHMS = {name: ([], 2, 2) for name in ("all_reduce", "ddp", "zero1", "zero1_plain", "fsdp", "fsdp_plain")}
ALGORITHMS |= {name: ([], 2, 1) for name in ("model_parallel", "tensor_parallel")}
ALGORITHMS |= {name: ([], 1, 1) for name in ("sgd", "pipedream", "gossip", "ad_psgd", "local_sgd")}
ALGORITHMS["pipeline"] = ["algorithm.micro_batches=2"], 2, 1
ALGORITHMS["parameter_server"] = ["algorithm.consistency=synchronous", "algorithm.num_servers=2"], 2, 2


def typed(name, options=""):
    return [
        "algorithm/schedule=torch",
        f"algorithm.schedule.name={name}",
        f"++algorithm.schedule.options={{{options}}}",
    ]


def by_pytorch(optimizer, scheduler):
    model, batches = job(PROBLEM)
    optimizers = plain_loop.OPTIMIZERS[optimizer](model, LEARNING_RATE)
    schedulers = [scheduler(each) for each in optimizers]
    for inputs, labels in batches:
        model.zero_grad()
        cross_entropy(model(inputs), labels).backward()
        for each in (*optimizers, *schedulers):
            each.step()
    return model.state_dict()


@pytest.mark.slow(
    except_for=["sgd-sgd-cosine", "sgd-sgd-partial", "sgd-sgd-sequential", "sgd-sgd-own", "sgd-sgd-factory"]
)
@pytest.mark.parametrize(
    ("algorithm", "optimizer", "scheduler"),
    [
        *(("sgd", "sgd", each) for each in SCHEDULERS if each != "two_peaks"),
        *product(ALGORITHMS, ["groups"], ["two_peaks"]),
        *product(sorted(ALGORITHMS.keys() - {"sgd"}), ["sgd"], ["one_cycle"]),
        ("sgd", "muon", "one_cycle"),
    ],
)
def test_torch_schedulers_give_the_weights_of_a_plain_loop(algorithm, optimizer, scheduler):
    (name, options, plain), (settings, workers, replicas) = SCHEDULERS[scheduler], ALGORITHMS[algorithm]
    chosen = [f"algorithm={algorithm}", *settings, *own_models.OPTIMIZERS[optimizer], *typed(name, options)]
    assert_equal(by_twinclock(PROBLEM, *chosen, workers=workers, replicas=replicas), by_pytorch(optimizer, plain))


@pytest.mark.parametrize(("interval", "samples"), [("step", 1), ("epoch", 30)])
def test_a_native_kernel_uses_the_scheduled_learning_rate_of_each_sample(interval, samples):
    chosen = ["problem=least_squares", "problem.samples=30", "problem.features=3", "problem.dtype=float64"]
    chosen += ["algorithm=sgd", "algorithm.learning_rate=0.02", "budget.epochs=3", "hardware=sim_cpu", "tracking=none"]
    chosen += [*typed(f"{TORCH}.ExponentialLR", "gamma:0.9"), f"algorithm.schedule.interval={interval}"]
    run, weights = composed.setup(*chosen), torch.zeros(3, dtype=torch.float64)
    assert run.algorithm.releases_gil(run.problem)
    for step, row in enumerate(run.data.sequence(run.data.share(30, 90, 0, (0,)), 91, 0)[:90]):
        inputs = run.problem.matrix[row]
        weights -= 0.02 * 0.9 ** (step // samples) * inputs * (inputs @ weights - run.problem.labels[row])
    assert_equal(composed.execution(*chosen).observations[-1].parameters, weights)


OTHERS = ["ensemble", "federated", "fedbuff", "parameter_server", "elastic_averaging", "async_diloco", "choco_sgd"]
OTHERS += ["diloco", "streaming_diloco", "stochastic_gradient_push", "ad_psgd", "pipedream"]


@pytest.mark.slow(except_for=["ensemble"])
@pytest.mark.parametrize("algorithm", OTHERS)
def test_exponential_lr_stepped_by_epoch_equals_step_decay(algorithm):
    chosen = [f"algorithm={algorithm}", *NEEDS.get(algorithm, "").split(), "budget.epochs=3"]
    torchs = [*typed(f"{TORCH}.ExponentialLR", "gamma:0.5"), "algorithm.schedule.interval=epoch"]
    ours = ["algorithm/schedule=step_decay", "algorithm.schedule.decay=0.5"]
    assert_equal(*(by_twinclock(PROBLEM, *chosen, *each) for each in (torchs, ours)))


def test_the_baseline_steps_its_scheduler_after_as_many_samples_as_the_run():
    setup, _ = checked(PROBLEM, "algorithm=ddp", *typed(f"{TORCH}.OneCycleLR", f"total_steps:{STEPS}"))
    assert make_baseline(setup).algorithm.schedule.interval == own_models.GLOBAL_BATCH


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (typed(f"{TORCH}.ReduceLROnPlateau"), "needs `metrics` for its steps"),
        (typed(f"{TORCH}.OneCycleLR", "total_steps:4"), "total_steps=4, and the run has 5 steps"),
        (typed(f"{TORCH}.StepLR"), "cannot be made .*step_size"),
        (typed(f"{TORCH}.StepLR", "step_size:0"), "cannot be made .*ValueError.*step_size, but got 0"),
        (typed(f"{TORCH}.Nothing"), "schedule.name must name a scheduler"),
        (["algorithm/schedule=torch", "algorithm.schedule.interval=batch"], "interval must be step, epoch or"),
        (["algorithm/schedule=torch", "budget.epochs=null", "budget.seconds=1"], "leaves the number of samples open"),
        (["algorithm=sgld", "hardware=sim_cpu", *typed(f"{TORCH}.OneCycleLR")], "cycle_momentum=false"),
    ],
)
def test_unusable_schedulers_are_refused_before_the_run(settings, message):
    with pytest.raises(UserError, match=message):
        checked(PROBLEM, "algorithm=ddp", *settings)


@pytest.mark.parametrize("shape", [None, "linear", "cosine", "1-sqrt"])
def test_linear_and_wsd_schedules_match_those_of_hugging_face_transformers(shape):
    from transformers import optimization

    optimizer = torch.optim.SGD([torch.nn.Parameter(torch.zeros(1))], lr=1.0)
    if shape is None:
        mine, theirs = Linear(0.0, 0.0, 0.1, 0.0), optimization.get_linear_schedule_with_warmup(optimizer, 3, 30)
    else:
        mine = WarmupStableDecay(0.7, 0.0, 0.0, 0.0, 0.3, shape)
        theirs = optimization.get_wsd_schedule(optimizer, 3, 9, 30, decay_type=shape)
    for step in range(30):
        assert mine.factor(step * 7 / 30, 7.0) == pytest.approx(theirs.get_last_lr()[0], abs=1e-12)
        optimizer.step()
        theirs.step()


@pytest.mark.slow
@pytest.mark.parametrize("number", range(3))
def test_the_commands_of_the_guide_run(number, tmp_path):
    write_study("docs/guides/optimizers.md", tmp_path)
    words = arguments(shown("docs/guides/optimizers.md#Schedules")[number], tmp_path)
    words += ["budget.epochs=0.3", "budget.observations=1", "hardware.num_workers=2", "baseline=none", "tracking=files"]
    outcome = command(*words, runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    assert "schedule=" in outcome.stdout, outcome.stdout
