"""Ctrl-C during imports, while native kernels compile, and in mid-run: one line and exit status 130."""

import json
import os
import signal
import subprocess
import sys
import time

import pytest
from commands import ROOT, Python, command
from patience import PATIENCE_S

COMPILES = """
import hashlib

from numba import njit

from algorithms.hogwild import Hogwild


class Compiles(Hogwild):
    def warm_up(self, problem):
        njit(lambda x: x)(1)
        hashlib.pbkdf2_hmac("sha256", b"", b"", 10**9)  # native code for minutes
"""
INTERRUPTED = """
import os
import signal
from dataclasses import dataclass

from algorithms.base import Algorithm


@dataclass(frozen=True)
class Interrupted(Algorithm):
    synchronous = False

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        for step, batch in enumerate(worker.batches(problem, self.batch_size), start=1):
            worker.observe(model, samples=len(batch))
            if worker.rank == 0 and step == 500:
                os.kill(os.getpid(), signal.SIGINT)
                while True:
                    worker.clock.now()
"""
MEASURES = """
import os
import signal
from dataclasses import dataclass

from algorithms.primitives import Primitives


@dataclass(frozen=True)
class Measures(Primitives):
    def __post_init__(self):
        super().__post_init__()
        os.environ["PARENT"] = str(os.getpid())

    def train(self, worker, problem):
        super().train(worker, problem)
        worker.barrier()
        if worker.rank == 0:
            os.kill(int(os.environ["PARENT"]), signal.SIGINT)
            while True:
                worker.clock.now()
        worker.barrier()
"""
EVALUATES = """
import os
import signal
from dataclasses import dataclass

from harness.problems.built_in.mlp import DigitsMLP
from harness.runner.evaluation import live

live.EVERY_S = float("inf")  # all models are evaluated after the run, however slow it is
evaluated = 0


@dataclass(frozen=True)
class Evaluates(DigitsMLP):
    def evaluate(self, model):
        global evaluated
        evaluated += 1
        if evaluated == 4:
            os.kill(os.getpid(), signal.SIGTERM)
        return super().evaluate(model)
"""
SEARCHES = """
import os
import signal
from dataclasses import dataclass

from algorithms.hyperparameter_search import HyperparameterSearch


@dataclass(frozen=True)
class Searches(HyperparameterSearch):
    def settings(self, seed, trial):
        if trial == 2:
            os.kill(os.getpid(), signal.SIGINT)
            while True:
                pass
        return super().settings(seed, trial)
"""
SETTINGS_ALONE = "interrupted before any progress was recorded: only the settings are in {}\n"


def interrupted_while_compiling(tmp_path, *arguments):
    """Exit status and last words of a run whose compiler takes minutes, and hears no signal."""
    (tmp_path / "compiles.py").write_text(COMPILES)
    chosen = ["--config-dir", str(tmp_path), "algorithm._target_=compiles.Compiles", "hardware=cpu", *arguments]
    environment = {**os.environ, "PYTHONUNBUFFERED": "1", "COLUMNS": "400"}
    run = [str(ROOT / "run.py"), *chosen, "baseline=none", f"runs_dir={tmp_path}/runs"]
    with Python(run, env=environment) as process:
        said = logs(process, tmp_path) if "-m" in arguments else iter(process.stdout.readline, "")
        line = next((line for line in said if "compiling native kernels" in line), "")
        process.send_signal(signal.SIGINT)
        _, said = process.communicate(timeout=PATIENCE_S)
    assert "compiling" in line
    return process.returncode, said


def logs(process, tmp_path):
    """What jobs of a sweep print, as long as it runs."""
    while process.poll() is None:
        time.sleep(0.05)
        yield from (path.read_text() for path in tmp_path.rglob("log.txt"))


def directory(tmp_path):
    (summary,) = tmp_path.rglob("summary.json")
    return summary.parent


THREADS, PROCESSES = ["problem.synthetic_samples=1000"], ["problem=digits_mlp"]
MULTIRUN = ["-m", "seed=0,1", "tracking=files"]


ASKED_FOR = [THREADS, [*THREADS, *MULTIRUN], [*PROCESSES, "tracking=wandb"]]  # the next test interrupts threads
WAYS = [PROCESSES, *(pytest.param(way, marks=pytest.mark.slow) for way in ASKED_FOR)]


@pytest.mark.slow
@pytest.mark.parametrize("workers", WAYS)
def test_an_interrupt_while_kernels_compile_says_which_results_are_kept(tmp_path, workers):
    status, said = interrupted_while_compiling(tmp_path, *workers)
    first, *more = said.splitlines(keepends=True)
    assert status == 130 and first == SETTINGS_ALONE.format(directory(tmp_path))
    assert ["resume=" in line for line in more] == [True] * ("-m" in workers)


def test_an_interrupt_while_kernels_compile_says_that_nothing_is_kept(tmp_path):
    status, said = interrupted_while_compiling(tmp_path, *THREADS, "tracking=none")
    assert status == 130 and list(tmp_path.rglob("summary.json")) == []
    assert said == "interrupted before any progress was recorded: nothing is kept with tracking=none\n"


def in_mid_run(tmp_path, *overrides):
    """A run that interrupts itself at the 500th of the batches of rank 0."""
    (tmp_path / "interrupted.py").write_text(INTERRUPTED)
    (tmp_path / "algorithm").mkdir()
    settings = "_target_: interrupted.Interrupted\nlearning_rate: 0.1\nbatch_size: 10\n"
    (tmp_path / "algorithm/interrupted.yaml").write_text(settings)
    chosen = ["algorithm=interrupted", "problem=digits_mlp", "hardware=sim_ethernet", "tracking=files"]
    return command("--config-dir", str(tmp_path), *chosen, "baseline=none", *overrides, runs_dir=tmp_path / "runs")


def rows(where):
    return [json.loads(line) for line in (where / "history.jsonl").read_text().splitlines()]


def describe_weights(where):
    return f"the weights of the last evaluation point are kept: weights.load={where} starts a new run from them\n"


def test_an_interrupt_in_mid_run_says_what_is_kept(tmp_path):
    done = in_mid_run(tmp_path)
    where = directory(tmp_path)
    seen = rows(where)[1:]
    what = f"up to epoch {seen[-1]['progress/epoch']:.3g} ({len(seen)} evaluation points)"
    assert done.returncode == 130 and len(seen) > 1
    assert done.stderr == f"interrupted in mid-run: the results {what} are in {where}\n{describe_weights(where)}"


def test_an_interrupt_before_the_first_snapshot_says_that_the_initial_model_is_kept(tmp_path):
    done = in_mid_run(tmp_path, "budget.observations=1")
    where = directory(tmp_path)
    (initial,) = rows(where)
    assert done.returncode == 130 and initial["progress/sample"] == 0 and "train/loss" in initial
    kept = f"the settings and the loss of the initial model are in {where}"
    assert done.stderr == f"interrupted before any progress was recorded: {kept}\n"


def test_an_interrupt_during_evaluation_keeps_the_finished_rows(tmp_path):
    (tmp_path / "evaluates.py").write_text(EVALUATES)
    chosen = ["algorithm=sgd", "problem=digits_mlp", "hardware=sim_ethernet", "tracking=files", "baseline=none"]
    chosen += [
        "problem._target_=evaluates.Evaluates",
        "budget.epochs=1",
        "budget.observations=9",
        "target.resolution=null",
    ]
    done = command("--config-dir", str(tmp_path), *chosen, runs_dir=tmp_path / "runs")
    where = directory(tmp_path)
    seen, summary = rows(where), json.loads((where / "summary.json").read_text())
    assert done.returncode == 130 and ["train/loss" in row for row in seen] == [True] * 3 + [False] * 7
    kept = f"the results up to epoch 1 (9 evaluation points) are in {where}; the last 7 have no losses yet"
    assert done.stderr == f"interrupted while the observed models were evaluated: {kept}\n{describe_weights(where)}"
    assert summary["run/status"] == "interrupted" and summary["perf/samples_per_s"] > 0
    assert not {"train/loss", "target/reached"}.intersection(summary)


def test_an_interrupt_before_the_run_leaves_no_files(tmp_path):
    (tmp_path / "slow_import.py").write_text("raise KeyboardInterrupt\n")
    runs = tmp_path / "runs"
    done = command("--config-dir", str(tmp_path), "algorithm._target_=slow_import.Slow", runs_dir=runs)
    assert done.returncode == 130 and done.stderr.count("\n") == 1 and "nothing is kept" in done.stderr
    assert not [*runs.rglob(".hydra")]


@pytest.mark.parametrize("hardware", [pytest.param("cpu", marks=pytest.mark.slow), "sim_ethernet"])
def test_timings_of_primitives_before_an_interrupt_are_kept(tmp_path, hardware):
    (tmp_path / "measures.py").write_text(MEASURES)
    chosen = ["experiment=primitives", "algorithm._target_=measures.Measures", f"hardware={hardware}"]
    sizes = ["algorithm.sizes_bytes=[4]", "algorithm.repetitions=1", "hardware.num_workers=2", "tracking=files"]
    done = command("--config-dir", str(tmp_path), *chosen, *sizes, runs_dir=tmp_path / "runs")
    where = directory(tmp_path)
    kept = f"the measurements up to then are in {where}"
    assert (done.returncode, done.stderr) == (130, f"interrupted before any progress was recorded: {kept}\n")
    summary = json.loads((where / "summary.json").read_text())
    assert summary["primitives/all_reduce/4_bytes/sync_s_max"] > 0


@pytest.mark.parametrize(
    ("observations", "seen"),
    [pytest.param(1, "", marks=pytest.mark.slow), (2, "the results up to epoch 2 (1 evaluation point) and ")],
)
def test_trials_that_have_finished_before_an_interrupt_are_counted(tmp_path, observations, seen):
    (tmp_path / "searches.py").write_text(SEARCHES)
    chosen = ["algorithm=hyperparameter_search", "algorithm._target_=searches.Searches", "problem=digits_mlp"]
    chosen += ["hardware=sim_ethernet", "hardware.num_workers=1", "tracking=files", "baseline=none"]
    chosen += ["algorithm.trials=3", f"budget.observations={observations}", "budget.epochs=3"]
    done = command("--config-dir", str(tmp_path), *chosen, runs_dir=tmp_path / "runs")
    kept = f"{seen}2 finished trials are in {directory(tmp_path)}"
    assert (done.returncode, done.stderr.splitlines()[0]) == (130, f"interrupted in mid-run: {kept}")


SWALLOWS = """
import os
import signal
import time

from harness.environment import interrupts
from harness.problems.built_in.mlp import DigitsMLP


def swallow(number, wait_s=0.01):
    try:
        os.kill(os.getpid(), number)
        time.sleep(wait_s)
    except BaseException:
        pass
"""
PLACES = {
    "import": "swallow(signal.SIGINT)\nMine = DigitsMLP",
    "import-sigterm": "swallow(signal.SIGTERM)\nMine = DigitsMLP",
    "import-sigusr1": "swallow(signal.SIGUSR1)\nMine = DigitsMLP",
    "failing-import": "swallow(signal.SIGINT)\nraise ImportError",
    "endless-import": "interrupts.PATIENCE_S = 0.1\nswallow(signal.SIGTERM, 1e6)\nMine = DigitsMLP",
    "second-ctrl-c": "swallow(signal.SIGINT)\nsignal.alarm(0)\nswallow(signal.SIGINT, 1e6)",
    "constructor": "class Mine(DigitsMLP):\n    def __post_init__(self):\n        swallow(signal.SIGINT)",
}


@pytest.mark.parametrize("place", PLACES)
def test_a_signal_that_a_users_module_swallows_still_ends_the_start(tmp_path, place):
    (tmp_path / "swallows.py").write_text(f"{SWALLOWS}\n{PLACES[place]}\n")
    chosen = ["algorithm=sgd", "problem=digits_mlp", "problem._target_=swallows.Mine", "hardware=sim_ethernet"]
    done = command("--config-dir", str(tmp_path), *chosen, "baseline=none", runs_dir=tmp_path / "runs")
    assert (done.returncode, done.stderr) == (130, "interrupted before the run began: nothing is kept\n")
    assert not [*tmp_path.rglob(".hydra")]


# It sends a signal as soon as Python looks for one of two libraries, and swallows the interrupt as compiled modules do.
IN_FIRST_IMPORT = """
import os
import signal
import sys

signal.signal(signal.SIGINT, signal.default_int_handler)


class Finder:
    def find_spec(name, *_):
        if name in ("omegaconf", "rich"):
            sys.meta_path.remove(Finder)
            try:
                os.kill(os.getpid(), signal.{name})
            except BaseException:
                pass


sys.meta_path.insert(0, Finder)
"""
TWINCLOCK = ["-c", "from twinclock_imports.own_process import main; raise SystemExit(main())"]


@pytest.mark.parametrize(
    ("entry", "name"),
    [(["run.py"], "SIGTERM"), ([*TWINCLOCK, "show"], "SIGINT"), (["-m", "harness.commands.show"], "SIGINT")],
    ids=["run.py", "twinclock", "module"],
)
def test_a_signal_in_the_first_imports_ends_a_command(tmp_path, entry, name):
    (tmp_path / "sitecustomize.py").write_text(IN_FIRST_IMPORT.format(name=name))
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    arguments = [sys.executable, *entry, "--help"]
    done = subprocess.run(arguments, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "interrupted\n")
