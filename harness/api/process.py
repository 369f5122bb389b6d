"""The process of a `twinclock.run`, `sweep` or `tune`. It writes its answer or its error into a file."""

import json
import os
import signal
import sys
from pathlib import Path
from typing import Any

import hydra
from omegaconf import DictConfig

from harness.commands.run.callbacks import Report
from harness.commands.run.hydra_main import beginning, for_hydra, leave, run_task
from harness.environment.ending import end_quickly
from harness.environment.hidden import scrubbed
from harness.environment.interrupts import handle_interrupts
from harness.environment.parent import terminate_with_caller
from harness.environment.user_signals import as_sigterm
from harness.errors import REMEDIES, TwinclockError, Unexpected, UserError, unwritable
from harness.settings.folders import CONF
from harness.settings.invocation import Invocation
from harness.settings.mistakes import MISTAKES, sentence
from harness.terminal.calls import advise_python_caller
lazy from harness.commands.run.start import start  # imports torch, which a typing mistake must not wait for
lazy from harness.commands.tune.arguments import tuned_as_typed  # a run needs nothing of it


@advise_python_caller()
def main() -> None:
    """Do the run, the sweep or the tuning that `sys.argv[1]` asks for. `running.in_own_process` writes that JSON."""
    end_quickly()  # at exit, skip the destruction of objects
    request = json.loads(sys.argv[1])
    sys.path += [folder for folder in request["path"] if folder not in sys.path]
    sys.argv[:] = ["twinclock", *request["arguments"]]
    os.environ["HYDRA_FULL_ERROR"] = "1"  # makes Hydra raise the exception instead of printing it
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the caller sends it, and may itself ignore it
    handle_interrupts()
    terminate_with_caller()
    Report.owns_process = True  # lets this Hydra callback hide the GPUs that the runs do not need
    answer: dict[str, Any] = {}
    is_tuning = request.get("task") == "tuning"
    try:
        if is_tuning:
            answer["entries"], _ = tuned_as_typed(request["arguments"])
        elif request.get("task") == "sweep":
            sys.argv[1:] = for_hydra(request["arguments"])
            hydra.main(str(CONF), "config", version_base="1.3")(run_task)()
            answer["folder"] = str(Report.sweep_folder)
        else:
            sys.argv[1:] = for_hydra(request["arguments"])
            hydra.main(str(CONF), "config", version_base="1.3")(lambda config: _run(config, answer))()
    except KeyboardInterrupt as interrupt:
        default_text = "" if is_tuning else "before the run began: nothing is kept"
        print(f"interrupted {str(interrupt) or default_text}")
        leave(130)
    except Exception as error:
        answer = _describe_error(error)
    Path(request["answer"]).write_text(json.dumps(answer), "utf-8")


def _run(config: DictConfig, answer: dict[str, Any]) -> None:
    """Do the run, and put its folder or its error into `answer`. Hydra would also print an error that reached it."""
    if Invocation.current().is_job:
        raise UserError("twinclock.run does one run: give the settings to twinclock.sweep, which runs several")
    # SIGUSR1 and SIGUSR2 act as SIGTERM here, and a Ctrl-C before the run has begun deletes the run's folder.
    with as_sigterm(), beginning(config):
        try:
            start(config)
            answer["folder"] = str(Invocation.current().directory)
        except Exception as error:
            answer |= _describe_error(error)


def _describe_error(error: Exception) -> dict[str, str]:
    """Return the class name, the message and the details from which the caller raises an error again."""
    if isinstance(error, OSError) and (error.filename or error.errno in REMEDIES):  # a bad path, or no room to write
        error = UserError(unwritable(error.filename or "the folder of the run", error))
    if not isinstance(error, MISTAKES):  # neither Twinclock's own error nor a mistake in the settings
        error = Unexpected.of(error)
    kind = type(error).__name__ if isinstance(error, TwinclockError) else UserError.__name__
    message = sentence(error).replace(": add -m", ": call twinclock.sweep")  # a caller in Python cannot pass flags
    return {"kind": kind, "error": scrubbed(message), "details": scrubbed(getattr(error, "details", ""))}
