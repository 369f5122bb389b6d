"""`twinclock.run`. The run has a process of its own, because it pins threads, seeds generators and patches torch."""

import codecs
import json
import os
import shutil
import signal
import subprocess
import sys
import weakref
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any

from harness import errors
from harness.api.result import Result
from harness.errors import UserError, WorkerFailed, require
from twinclock_imports.shared_names import BEGIN

STOP_S = 60.0  # the time in which an interrupted run writes its files


class _Temporary:
    """A folder that is deleted with this object."""

    def __init__(self) -> None:
        self.name = mkdtemp(prefix="twinclock-")
        weakref.finalize(self, shutil.rmtree, self.name, ignore_errors=True)


def run(
    *settings: str,
    model: Any = None,
    dataset: Any = None,
    loss: Callable | None = None,
    test_dataset: Any = None,
    collate_fn: Callable | None = None,
    config_dir: str | Path | None = None,
    quiet: bool = False,
) -> Result:
    """Do one run, as `twinclock run` does with the same settings, and return its summary, history and model.

    Args:
        settings: such as "algorithm=ddp".
        model: a `torch.nn.Module`. Training starts from a copy of it, and the object is not changed.
        dataset: a map-style dataset; it is needed together with `model`.
        loss: `loss(outputs, targets)`, the mean over a batch. By default it is the cross entropy for integer targets,
            and the mean squared error for others.
        test_dataset, collate_fn: as in conf/problem/custom.yaml.
        config_dir: a folder with options and modules of your own, as for --config-dir.
        quiet: whether to print nothing.

    Raises:
        UserError: for a setting or an object that cannot work.
        Diverged, WorkerFailed: if training fails. The run's folder has the rows up to then.
    """
    for each in settings:
        require(isinstance(each, str) and each[:1] != "-", "twinclock.run", 'takes settings such as "seed=1"', each)
    arguments, temporary = list(settings), None
    if _value(settings, "tracking") == "none":  # the result is read from files, which go when it does
        temporary = _Temporary()
        arguments += ["tracking=files", f"runs_dir={temporary.name}"]
    given = dict(model=model, dataset=dataset, loss=loss, test_dataset=test_dataset, collate_fn=collate_fn)
    arguments = with_objects(arguments, given)
    if config_dir is not None:
        arguments.append(f"--config-dir={config_dir}")
    return Result(Path(in_own_process("main", arguments, quiet)["folder"]), config_dir, temporary)


def with_objects(settings: Sequence[str], given: Mapping[str, Any], runs_dir: str | None = None) -> list[str]:
    """Return settings with those of `problem=custom` before them, if a model or a dataset is given as an object."""
    if not (objects := {name: each for name, each in given.items() if each is not None}):
        return [*settings]
    from harness.api.objects import as_settings  # noqa: PLC0415 - imports torch

    rule = "must be left out with model= and dataset=, which are the problem"
    require(_value(settings, "problem") in (None, "custom"), "problem", rule, _value(settings, "problem"))
    folder = Path(runs_dir or _value(settings, "runs_dir") or "runs").expanduser().absolute() / "objects"
    return [*as_settings(objects, folder), *settings]


def _value(settings: Sequence[str], key: str) -> str | None:
    """Return the last value that the settings give to a key."""
    values = [each.partition("=")[2].strip("'\"") for each in settings if each.startswith(f"{key}=")]
    return values[-1] if values else None


def in_own_process(function: str, arguments: Sequence[str], quiet: bool) -> dict[str, Any]:
    """Run a function of `harness.api.process`, and return its answer, or raise its error."""
    with TemporaryDirectory(prefix="twinclock-") as folder:
        file = Path(folder, "answer.json")
        request = {"arguments": arguments, "path": [os.path.abspath(each) for each in sys.path], "answer": str(file)}
        code = f"{BEGIN}; from harness.api.process import {function}; {function}()"
        status, output = _waited_for([sys.executable, "-u", "-c", code, json.dumps(request)], quiet)
        if not file.exists():
            raise WorkerFailed(f"the run's process ended with status {status}: {output.strip()[-2000:]}")
        answer: dict[str, Any] = json.loads(file.read_text("utf-8"))
    if "error" not in answer:
        return answer
    error = getattr(errors, answer["kind"], UserError)(answer["error"])
    if answer["details"]:
        error.add_note(answer["details"])
    raise error


def _waited_for(command: Sequence[str], quiet: bool) -> tuple[int, str]:
    """Return the exit status of a command and the end of its output, which goes to `sys.stdout` meanwhile.

    The process has a session of its own, so that it gets exactly one interrupt, also from a notebook.
    """
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    environment = os.environ | {"PYTHONIOENCODING": "utf-8"}
    with subprocess.Popen(command, env=environment, start_new_session=True, **pipes) as process:
        try:
            output = _relayed(process, quiet)
        except BaseException:
            process.send_signal(signal.SIGINT)
            try:
                process.wait(STOP_S)
                _relayed(process, quiet)
            except (KeyboardInterrupt, subprocess.TimeoutExpired):
                os.killpg(process.pid, signal.SIGKILL)
            raise
        return process.wait(), output


def _relayed(process: subprocess.Popen, quiet: bool) -> str:
    """Print a process's output until it has ended; return the end of that."""
    assert process.stdout is not None
    decoder, end = codecs.getincrementaldecoder("utf-8")("replace"), ""
    while chunk := os.read(process.stdout.fileno(), 2**16):
        text = decoder.decode(chunk)
        end = (end + text)[-4000:]
        if not quiet:
            print(text, end="", flush=True)
    return end
