"""`twinclock.run`. The run has a process of its own, because it pins threads, seeds generators and patches torch."""

import codecs
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import warnings
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any, NamedTuple

from harness import errors
from harness.api import forking
from harness.api.notebook import note_printed
from harness.api.result import Result
from harness.environment import hash_seed
from harness.errors import UserError, WorkerFailed, require
from twinclock_imports.shared_names import BEGIN
lazy from harness.api.algorithm_option import find_class, write_option  # imports torch
lazy from harness.api.objects import as_settings  # imports torch

STOP_S = 60.0  # how long an interrupted run may take to write its files
Process = subprocess.Popen | forking.Forked


class Objects(NamedTuple):
    """The parts of a problem that a caller may pass as objects. `run` describes them."""

    model: Any
    dataset: Any
    loss: Callable | str | None
    test_dataset: Any
    collate_fn: Callable | None
    test_collate_fn: Callable | None
    metrics: Mapping[str, Any] | None


class _Temporary:
    """A folder that is deleted with this object."""

    def __init__(self) -> None:
        self.name = mkdtemp(prefix="twinclock-")
        weakref.finalize(self, shutil.rmtree, self.name, ignore_errors=True)


def run(
    *settings: str,
    model: Any = None,
    dataset: Any = None,
    loss: Callable | str | None = None,
    test_dataset: Any = None,
    collate_fn: Callable | None = None,
    config_dir: str | Path | None = None,
    quiet: bool = False,
    metrics: Mapping[str, Any] | None = None,
    test_collate_fn: Callable | None = None,
    algorithm: Any = None,
) -> Result:
    """Do one run, as `twinclock run` does with the same settings, and return its summary, history and model.

    Args:
        settings: overrides, such as "algorithm=ddp".
        model: a `torch.nn.Module`. Training starts from a copy of it, and the object is not changed.
        dataset: a map-style dataset or an `IterableDataset`; it is needed together with `model`.
        loss: `loss(outputs, targets)`, or "model" for the model's own (docs/reference/models.md). By default it is
            the cross entropy for integer targets, and the mean squared error for others.
        test_dataset, collate_fn, test_collate_fn: as in conf/problem/custom.yaml.
        config_dir: a folder with options and modules of your own, as for --config-dir.
        quiet: whether to print nothing.
        metrics: maps names to functions of (outputs, targets), torchmetrics metrics, or functions of `sklearn.metrics`.
        algorithm: a subclass of `Algorithm` or an instance of one, which needs no YAML file. It becomes an option
            with the name of the class, and its fields become settings, such as "algorithm.period=4".

    Raises:
        UserError: for a setting or an object that cannot work.
        Diverged, WorkerFailed: if training fails. The run's folder has the rows up to then.
    """
    objects = Objects(model, dataset, loss, test_dataset, collate_fn, test_collate_fn, metrics)._asdict()
    arguments, temporary = make_arguments("twinclock.run", settings, objects, config_dir, algorithm)
    folder = Path(in_own_process("run", arguments, quiet)["folder"])
    result = Result(folder, config_dir, temporary, trust=True, arguments=arguments)
    if not quiet:
        note_printed(result)
    return result


def make_arguments(
    function: str, settings: Sequence[str], objects: Mapping[str, Any], config_dir: str | Path | None, algorithm: Any
) -> tuple[list[str], _Temporary | None]:
    """Return a call's command line, and with `tracking=none` a temporary folder that its result must keep alive.

    Args:
        function: the name of the called function, for errors.
        objects: the model, the datasets and the like, by the names of their parameters.

    Raises:
        UserError: for a setting or an object that cannot work.
    """
    for setting in settings:
        require(isinstance(setting, str) and setting[:1] != "-", function, 'takes settings such as "seed=1"', setting)
    arguments = list(settings)
    temporary = None
    if _find_value(settings, "tracking") == "none":  # a result is read from files, so the run still has to write them
        if _find_value(settings, "resume") == "last":
            raise UserError("resume=last needs the files of a sweep, and tracking=none keeps none: use tracking=files")
        temporary = _Temporary()
        arguments += ["tracking=files", f"runs_dir={temporary.name}"]
    return add_algorithm(with_objects(arguments, objects), algorithm, config_dir), temporary


def with_objects(settings: Sequence[str], given: Mapping[str, Any], runs_dir: str | None = None) -> list[str]:
    """Return the settings, preceded by those of `problem=custom` if a model or a dataset is given as an object."""
    passed = {name: value for name, value in given.items() if value is not None}
    if not passed:
        return list(settings)
    rule = "must be left out with model= and dataset=, which are the problem"
    require(_find_value(settings, "problem") in (None, "custom"), "problem", rule, _find_value(settings, "problem"))
    return [*as_settings(passed, _find_objects_dir(settings, runs_dir)), *settings]


def add_algorithm(
    settings: Sequence[str], algorithm: Any, config_dir: str | Path | None, runs_dir: str | None = None
) -> list[str]:
    """Return the settings with --config-dir, and with the option of an algorithm that is given as an object."""
    if algorithm is None:
        return list(settings) if config_dir is None else [*settings, f"--config-dir={config_dir}"]
    name = find_class(algorithm).__name__
    names = _find_value(settings, "algorithm")  # such as "ddp", or "ddp,Mine" in a sweep
    if names and name not in re.findall(r"\w+", names):
        warnings.warn(f'algorithm={name} has no effect, since "algorithm={names}" chooses another one', stacklevel=2)
    folder = write_option(algorithm, _find_objects_dir(settings, runs_dir), config_dir)
    choice = [] if names else [f"algorithm={name}"]
    return [*choice, *settings, f"--config-dir={folder}"]


def _find_objects_dir(settings: Sequence[str], runs_dir: str | None) -> Path:
    return Path(runs_dir or _find_value(settings, "runs_dir") or "runs").expanduser().absolute() / "objects"


def _find_value(settings: Sequence[str], key: str) -> str | None:
    """Return the last value that the settings give to a key."""
    values = [setting.partition("=")[2].strip("'\"") for setting in settings if setting.startswith(f"{key}=")]
    return values[-1] if values else None


def in_own_process(task: str, arguments: Sequence[str], quiet: bool) -> dict[str, Any]:
    """Let a new process do a "run", a "sweep" or a "tuning". Return its result, or raise its error."""
    with TemporaryDirectory(prefix="twinclock-") as folder:
        file = Path(folder, "answer.json")
        path = [os.path.abspath(directory) for directory in sys.path]
        stamp = forking.surroundings(path) if task == "run" else ""  # without a stamp, the process is never forked
        request = {"task": task, "arguments": arguments, "path": path, "answer": str(file)}
        with _start_process(json.dumps(request), stamp) as process:
            status, output = _wait_for_process(process, quiet)
        if not file.exists():
            raise WorkerFailed(f"the {task}'s process ended with status {status}: {output.strip()[-2000:]}")
        answer: dict[str, Any] = json.loads(file.read_text("utf-8"))
    if "error" not in answer:
        forking.note_finished(stamp)
        return answer
    error = getattr(errors, answer["kind"], UserError)(answer["error"])  # "kind" names the class of the process's error
    if answer["details"]:
        error.add_note(answer["details"])
    raise error


@contextmanager
def _start_process(request: str, stamp: str) -> Iterator[Process]:
    """Yield a run's process. It has its own session, so that it gets exactly one interrupt, even from a notebook."""
    environment = os.environ | {"PYTHONIOENCODING": "utf-8"}
    environment[hash_seed.VARIABLE] = environment.get(hash_seed.VARIABLE) or hash_seed.FIXED_SEED
    with forking.forked(stamp, request, environment) as forked:
        if forked:
            yield forked
            return
    command = [sys.executable, "-u", "-c", f"{BEGIN}; from harness.api.process import main; main()", request]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, env=environment, start_new_session=True, **pipes) as process:
        yield process


def _wait_for_process(process: Process, quiet: bool) -> tuple[int, str]:
    """Relay a process's output to `sys.stdout` until it ends. Return its exit status and the end of the output."""
    try:
        output = _relay_output(process, quiet)
    except BaseException:  # usually Ctrl-C: let the run write its files, and kill it after a second Ctrl-C or `STOP_S`
        process.send_signal(signal.SIGINT)
        try:
            process.wait(STOP_S)
            _relay_output(process, quiet)
        except KeyboardInterrupt, subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
        raise
    return process.wait(), output


def _relay_output(process: Process, quiet: bool) -> str:
    """Print a process's output until the process has ended, and return the end of that output."""
    assert process.stdout is not None
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    end = ""
    while chunk := os.read(process.stdout.fileno(), 2**16):
        text = decoder.decode(chunk)
        end = (end + text)[-4000:]
        if not quiet:
            print(text, end="", flush=True)
    return end
