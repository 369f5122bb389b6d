"""The command `twinclock`, whose first argument names a module of this folder. It imports nothing heavy."""

import os
import sys
from difflib import get_close_matches
from importlib import import_module
from runpy import run_module, run_path

from harness.environment.interrupts import handle_interrupts
from twinclock_imports import ROOT, VERSION
from twinclock_imports.shared_names import claim

COMMANDS = {  # each command's module and description, by the command's name
    "run": ("run", "train, for real or in virtual time"),
    "show": ("harness.commands.show", "print the whole summary of a run, or how far a run or a sweep is"),
    "compare": ("harness.commands.compare", "compare runs: which is faster, and why, and was the simulator right"),
    "tune": ("harness.commands.tune", "tune algorithms and their baseline: which is fastest, on how many workers"),
    "plan": ("harness.commands.plan", "find the fastest layout in which a model fits on a cluster of GPUs"),
    "calibrate": (
        "harness.commands.calibrate",
        "measure this machine or a cluster, so that the simulator can predict it",
    ),
    "fidelity": (
        "harness.commands.fidelity",
        "measure the simulator's error on this machine; hardware=gpus checks its GPUs",
    ),
    "launch": ("harness.commands.launch", "run your own script for torchrun, on a simulated cluster or for real"),
    "weights": ("harness.commands.weights", "write the model of a checkpoint as model.safetensors"),
    "dashboard": ("harness.commands.dashboard", "rank some runs, make a workspace on W&B, and upload them with it"),
    "lecture": ("experiments.lectures", "run a sweep that shows one thing, such as Amdahl's law"),
}
COMPLETION_FLAGS = ("-sc", "--shell-completion")


def main() -> int:
    """Run the command that the first argument names; return the exit status."""
    word = sys.argv[1] if len(sys.argv) > 1 else "--help"
    if word in COMMANDS:
        del sys.argv[1]
        _run(COMMANDS[word][0])
        return 0
    if word in COMPLETION_FLAGS:  # the script that Hydra installs in a shell calls `twinclock` without a command
        _run("run")
        return 0
    if word in ("-h", "--help"):
        print(_format_help())
        return 0
    if word in ("-V", "--version"):
        print(f"twinclock {VERSION}")
        return 0
    closest = get_close_matches(word, COMMANDS) or ["--help"]
    meant = "run " + " ".join(sys.argv[1:]) if "=" in word else closest[0]
    print(f"error: {word} is not a command: did you mean `twinclock {meant}`?", file=sys.stderr)
    return 1


def _run(module: str) -> None:
    handle_interrupts()
    import_module("harness.terminal.commands")  # its import records how the command was typed
    if module == "run":  # started by its path, since workers import it again, and the user may have a run.py too
        run_path(os.path.join(ROOT, "run.py"), run_name="__main__")
    else:
        claim(module.partition(".")[0])
        run_module(module, run_name="__main__", alter_sys=True)


def _format_help() -> str:
    lines = [f"  twinclock {word:<12}{description}" for word, (_, description) in COMMANDS.items()]
    return "\n".join(["Parallel and distributed training, for real and in virtual time.", "", *lines, "", END])


END = "`twinclock run --help` says what to type first; every command has its own --help."
