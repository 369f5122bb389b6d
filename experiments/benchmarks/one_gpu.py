"""Measures simulated and real runs on one GPU against a plain PyTorch loop on that GPU.

    python -m experiments.benchmarks.one_gpu [--parts simulated exo_gym real command] [--models resnet gpt] [key=value]

The models are a ResNet-18 on 128 images of 32 x 32, and a GPT of 11 million parameters on 64 x 256 tokens. Both are a
user's problem, and train by SGD in float32. The plain loop reads a `DataLoader` with pinned memory. The first fifth of
each loop's steps is not timed. Each figure is also written to stderr as soon as it is known.

    part        figure                    target
    simulated   simulated_over_plain      1.3    host time of a step of 16 simulated workers, over 16 plain steps
    exo_gym     simulated_over_exo_gym    0.5    the same step, over that of EXO Gym with a process for each worker
    real        real_over_plain           1.05   a step of one worker on `hardware=gpus`, over a plain step
    command     outside_s                 30     a default command's seconds outside of its run and its baseline

`simulated_start_s` is the rest of the simulated run's host time, with the checks. The command gets as many samples as
make the plain loop take a minute, and `outside_s` includes its search for a learning rate.

The part `exo_gym` runs only if you name it. It needs github.com/exo-explore/gym (checked at commit 9fa323c), since the
package on PyPI is empty. On Linux, replace "lo0" by "lo" in its utils.py. With `--small`, the other parts run on
`tests/support/pretended_gpus.py`.
"""

import argparse
import json
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir, redirect_stdout
from dataclasses import dataclass, replace
from importlib import import_module
from itertools import chain, islice, repeat
from pathlib import Path
from tempfile import TemporaryDirectory

import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader, Dataset

from experiments.benchmarks import one_gpu_models as models
from experiments.benchmarks.commands import run_command
from harness.core.contract.observation import Observation
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.settings.composing import composed

PARTS = ("simulated", "exo_gym", "real", "command")
FIFTHS = 5
LEARNING_RATE = 0.01
DEFAULT_EPOCHS = 10
BATCHES = 64  # in the dataset of the timed loops


@dataclass(frozen=True)
class Case:
    """A model with its data.

    Args:
        length: the side of an image, or the number of tokens in a text.
    """

    model: Callable[[int, int], nn.Module]
    data: Callable[[int, int], Dataset]
    width: int
    length: int
    batch_size: int

    def build(self) -> tuple[nn.Module, Dataset]:
        """Return the model, and the dataset of the timed loops."""
        return self.model(self.width, self.length), self.data(BATCHES * self.batch_size, self.length)

    def list_settings(self, batches: int) -> list[str]:
        """Return the settings that train this case by all-reduce, on a dataset with this number of batches."""
        model = f"_target_:{models.__name__}.{self.model.__name__},width:{self.width},length:{self.length}"
        data = f"_target_:{models.__name__}.{self.data.__name__},samples:{batches * self.batch_size}"
        parts = [f"model={{{model}}}", f"dataset={{{data},length:{self.length}}}"]
        parts += [f"loss={models.__name__}.cross_entropy", f"minibatch_size={self.batch_size}"]
        return ["algorithm=all_reduce", "problem=custom", *(f"problem.{part}" for part in parts)]


CASES = {
    "resnet": Case(models.resnet, models.resnet_data, width=64, length=32, batch_size=128),
    "gpt": Case(models.Gpt, models.gpt_data, width=384, length=256, batch_size=64),
}


def time_plain_step_s(case: Case, steps: int) -> float:
    """Return the seconds of a step of a plain loop."""
    model, dataset = case.build()
    model.cuda()
    optimizer = torch.optim.SGD(model.parameters(), LEARNING_RATE)
    loader = DataLoader(dataset, case.batch_size, shuffle=True, pin_memory=True)
    times_s = []
    for step, batch in enumerate(islice(chain.from_iterable(repeat(loader)), steps), start=1):
        inputs, labels = (tensor.cuda(non_blocking=True) for tensor in batch)
        optimizer.zero_grad()
        models.cross_entropy(model(inputs), labels).backward()
        optimizer.step()
        if step in (steps // FIFTHS, steps):
            torch.cuda.synchronize()
            times_s.append(time.perf_counter())
    return (times_s[1] - times_s[0]) / (steps - steps // FIFTHS)


def execute(case: Case, steps: int, settings: Sequence[str]) -> tuple[Observation, Observation]:
    """Train without evaluations, and return the snapshots after the first fifth of the steps and after the last."""
    words = [*case.list_settings(BATCHES), f"algorithm.learning_rate={LEARNING_RATE}", f"budget.steps={steps}"]
    words += ["tracking=none", "baseline=none", "evaluate_on=main", *settings]
    setup, _ = check_setup(build_setup(composed(words, as_hydra=True)))
    program = make_program(setup)
    program = replace(program, milestones=[program.budget_samples // FIFTHS, program.budget_samples])
    execution = setup.machine.execute(program, lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution.observations[0], execution.observations[-1]


class _Stamped(nn.Module):
    """Returns a batch's loss, as EXO Gym expects of a model. Rank 0 writes the start of each step into a file."""

    def __init__(self, model: nn.Module, file: Path) -> None:
        super().__init__()
        self.model = model
        self.file = file

    def forward(self, batch: Sequence[torch.Tensor]) -> torch.Tensor:
        torch.backends.cuda.matmul.allow_tf32 = False  # EXO Gym turns it on, unlike the other loops
        if dist.get_rank() == 0:  # it has waited for the GPU already, to log the last loss
            with self.file.open("a", encoding="utf-8") as stamps:
                print(time.perf_counter(), file=stamps)
        return models.cross_entropy(self.model(batch[0]), batch[1])


def time_exo_gym_step_s(case: Case, steps: int, workers: int, device: str = "cuda") -> float:
    """Return the seconds of a step of EXO Gym's all-reduce, without evaluations."""
    strategies = import_module("exogym.strategy")
    strategy = strategies.strategy.SimpleReduceStrategy(strategies.OptimSpec(torch.optim.SGD, lr=LEARNING_RATE))
    model, dataset = case.build()
    sizes = {"batch_size": case.batch_size, "minibatch_size": case.batch_size, "val_size": 0}
    with TemporaryDirectory() as folder, chdir(folder), redirect_stdout(sys.stderr):
        file = Path(folder, "stamps")
        trainer = import_module("exogym").Trainer(_Stamped(model, file), dataset, dataset, device=device, devices=[0])
        trainer.fit(1, strategy, workers, max_steps=steps + 1, run_name="one_gpu", **sizes)
        starts_s = [float(line) for line in file.read_text(encoding="utf-8").split()]
    return (starts_s[steps] - starts_s[steps // FIFTHS]) / (steps - steps // FIFTHS)


def time_command(case: Case, batches: int, options: argparse.Namespace) -> dict[str, float]:
    """Return the seconds of a whole command with default settings, of its trainings, and of the rest."""
    words = [*case.list_settings(batches), "hardware=gpus", "hardware.num_workers=1", *options.settings]
    with TemporaryDirectory() as folder:
        begin_s = time.perf_counter()
        print(run_command(words, Path(folder), script=options.script), file=sys.stderr)
        whole_s = time.perf_counter() - begin_s
        summary = json.loads(next(Path(folder).glob("runs/2*/*/summary.json")).read_text(encoding="utf-8"))
    training_s = summary["time/run_s"]
    baseline_s = summary.get("speedup/baseline_s") or 0.0
    times_s = {"command_s": whole_s, "training_s": training_s, "baseline_s": baseline_s}
    return times_s | {"outside_s": whole_s - training_s - baseline_s}


def measure(case: Case, options: argparse.Namespace) -> Iterator[dict[str, float]]:
    """Yield the figures of the chosen parts, one part after the other."""
    plain_s = time_plain_step_s(case, options.steps)
    torch.cuda.empty_cache()
    yield {"plain_step_s": plain_s}
    if {"simulated", "exo_gym"} & set(options.parts):
        steps = options.simulated_steps
        hardware = ["hardware=sim_dgx", f"hardware.num_workers={options.workers}", "hardware.values_on=cuda"]
        begin_s = time.perf_counter()
        first, last = execute(case, steps, [*hardware, *options.settings])
        simulated_s = (last.host_s - first.host_s) / (steps - steps // FIFTHS)
        yield {"simulated_step_s": simulated_s, "simulated_over_plain": simulated_s / (options.workers * plain_s)}
        yield {"simulated_start_s": time.perf_counter() - begin_s - steps * simulated_s}
        torch.cuda.empty_cache()
        if "exo_gym" in options.parts:
            exo_gym_s = time_exo_gym_step_s(case, steps, options.workers)
            yield {"exo_gym_step_s": exo_gym_s, "simulated_over_exo_gym": simulated_s / exo_gym_s}
    if "real" in options.parts:
        first, last = execute(case, options.steps, ["hardware=gpus", "hardware.num_workers=1", *options.settings])
        real_s = (last.time_s - first.time_s) / (options.steps - options.steps // FIFTHS)
        yield {"real_step_s": real_s, "real_over_plain": real_s / plain_s}
    if "command" in options.parts:
        yield time_command(case, max(2, round(options.training_s / plain_s / DEFAULT_EPOCHS)), options)


def parse_options() -> argparse.Namespace:
    """Return the options of the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("settings", nargs="*", help="further settings of Twinclock's runs; put them first")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=["simulated", "real", "command"])
    parser.add_argument("--models", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--workers", type=int, default=16, help="simulated workers")
    parser.add_argument("--steps", type=int, default=150, help="steps of the plain loop and of the real run")
    parser.add_argument("--simulated-steps", type=int, default=20, help="steps of each simulated worker")
    parser.add_argument("--training-s", type=float, default=60.0, help="the intended length of the command's training")
    parser.add_argument("--small", action="store_true", help="use tiny models, whose figures mean nothing")
    parser.add_argument("--script", type=Path, help="a script that takes the place of run.py")
    options = parser.parse_args()
    if any(steps < FIFTHS or steps % FIFTHS for steps in (options.steps, options.simulated_steps)):
        parser.error(f"--steps and --simulated-steps must be positive multiples of {FIFTHS}")
    return options


def main() -> None:
    """Print one JSON line."""
    options = parse_options()
    if not torch.cuda.is_available():
        sys.exit(f"error: this needs a CUDA device, and torch {torch.__version__} sees none here")
    torch.set_num_threads(1)
    figures: dict[str, dict[str, float]] = {name: {} for name in options.models}
    for name in options.models:
        case = replace(CASES[name], width=models.HEADS, length=8, batch_size=4) if options.small else CASES[name]
        for part in measure(case, options):
            rounded = {key: round(value, 4) for key, value in part.items()}
            print(name, json.dumps(rounded), file=sys.stderr)
            figures[name] |= rounded
    facts = {"device": torch.cuda.get_device_name(), "torch": torch.__version__, "workers": options.workers}
    print(json.dumps({"benchmark": "one_gpu", **facts, **figures}))


if __name__ == "__main__":
    main()
