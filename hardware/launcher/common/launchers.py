"""Recognise the launchers of torch, DeepSpeed and Accelerate, whose processes would escape the simulation."""

import os
import re
import shlex
import subprocess
from collections.abc import Sequence
from functools import wraps
from typing import Any, NamedTuple, NoReturn

from harness.environment.after_import import after_import
from harness.environment.patching import patch
from harness.errors import UserError


class Launcher(NamedTuple):
    """Describes the command line of another launcher.

    Args:
        name: how users call it.
        switches: its flags that take no value, with hyphens.
        flags: maps its flags to ours, or to "" if they have no effect here; None if its flags are torchrun's.
        rank_flag: the argument through which it passes the local rank to the script, or "".
        no_rank_flag: its switch that leaves this argument out.
    """

    name: str
    switches: Sequence[str]
    flags: dict[str, str] | None = None
    rank_flag: str = ""
    no_rank_flag: str = ""


_TORCH_SWITCHES = ["-m", "--module", "--standalone", "--no-python", "--run-path", "--virtual-local-rank"]
_COMMON = {"-m": "-m", "--module": "-m", "--no-python": "--no-python"}  # switches of DeepSpeed and Accelerate
TORCHRUN = Launcher("torchrun", _TORCH_SWITCHES)
_LEGACY = Launcher("torch.distributed.launch", _TORCH_SWITCHES, rank_flag="--local-rank", no_rank_flag="--use-env")
_DEEPSPEED = Launcher(
    "deepspeed",
    [*_COMMON, "--no-ssh", "--no-ssh-check", "--force-multi", "--elastic-training", "--bind-cores-to-rank", "-q"],
    flags=_COMMON
    | dict.fromkeys(("--num-gpus", "--num-accelerators"), "--nproc-per-node")
    | {"--num-nodes": "--nnodes", "--master-addr": "--master-addr", "--master-port": "--master-port"}
    | dict.fromkeys(("--node-rank", "--no-ssh", "--no-ssh-check", "-q"), ""),
    rank_flag="--local_rank",
    no_rank_flag="--no-local-rank",
)
ACCELERATE = Launcher(
    "accelerate launch",
    [*_COMMON, "--multi-gpu", "--cpu", "--tpu", "--same-network", "--debug", "--quiet", "-q", "--enable-cpu-affinity"],
    flags=_COMMON
    | {"--num-processes": "--num-workers", "--max-restarts": "--max-restarts"}
    | dict.fromkeys(("--multi-gpu", "--num-machines", "--machine-rank", "--same-network", "--quiet", "-q"), "")
    | dict.fromkeys(("--main-process-ip", "--main-process-port", "--rdzv-backend"), ""),
)
_VARIABLES = {  # flags that Accelerate passes to the script in its environment
    "--mixed-precision": "ACCELERATE_MIXED_PRECISION",
    "--cpu": "ACCELERATE_USE_CPU",
}
_LAUNCHERS = {  # by module or console script
    **dict.fromkeys(("torchrun", "torch.distributed.run"), TORCHRUN),
    "torch.distributed.launch": _LEGACY,
    **dict.fromkeys(("deepspeed", "deepspeed.launcher.runner"), _DEEPSPEED),
    **dict.fromkeys(("accelerate-launch", "accelerate.commands.launch"), ACCELERATE),
}
_WITH_SUBCOMMAND = ("accelerate", "accelerate.commands.accelerate_cli")


class Translated(NamedTuple):
    """The command line of another launcher, in the words of `twinclock launch`.

    Args:
        flags: the flags before the script.
        script: the script and its arguments.
        variables: what the launcher would add to the environment, as NAME=value.
        known, unknown: the flags as the user typed them: those that we translate, with values, and those we cannot.
        rank_flag: see `Launcher`.
    """

    launcher: Launcher
    flags: list[str]
    script: list[str]
    variables: list[str]
    known: list[str]
    unknown: list[str]
    rank_flag: str

    def refusal(self, own_flags: Sequence[str] = ()) -> UserError:
        """Return an error that says what to type, given the other flags of `twinclock launch`."""
        # Our flags cannot express `rank_flag`, so such a launcher stays in the command: `twinclock launch deepspeed`.
        flags = [self.launcher.name, *self.known] if self.rank_flag else self.flags
        words = [*own_flags, *flags, *(self.script or ["train.py"])]
        command = shlex.join([*self.variables, "twinclock", "launch", *words])
        lost = f" ({', '.join(self.unknown)} cannot be passed on: set that in the script)" if self.unknown else ""
        return UserError(
            f"{self.launcher.name} starts processes that are neither simulated nor measured: type `{command}`{lost}"
        )


def translated(command: Sequence[str]) -> Translated | None:
    """Return the translation of a command that starts with a launcher's module, name or path; None for any other.

    >>> translated(["/bin/deepspeed", "--num_gpus=2", "train.py", "--lr", "1"])[1:3]
    (['--nproc-per-node', '2'], ['train.py', '--lr', '1'])
    """
    name = os.path.basename(command[0])
    rest = list(command[1:])
    if name in _WITH_SUBCOMMAND and rest[:1] == ["launch"]:
        name = "accelerate-launch"
        rest = rest[1:]
    if (launcher := _LAUNCHERS.get(name)) is None:
        return None
    # The loop moves the flags from `rest` into the empty lists. What remains of `rest` is the script's command.
    translation = Translated(launcher, [], rest, [], [], [], launcher.rank_flag)
    while rest and rest[0].startswith("-") and rest[0] != "--":
        typed, values = _pop_flag(rest, launcher)
        flag = typed.replace("_", "-")
        our_flag = flag if launcher.flags is None else launcher.flags.get(flag)
        if flag == launcher.no_rank_flag:
            translation = translation._replace(rank_flag="")
        elif launcher is ACCELERATE and flag in _VARIABLES:
            translation.variables.append(f"{_VARIABLES[flag]}={values[0] if values else 'true'}")
        elif our_flag is None:
            translation.unknown.append(typed)
        elif our_flag:  # a flag that maps to "" is dropped
            translation.flags.extend([our_flag, *values])
            translation.known.extend([typed, *values])
    if rest[:1] == ["--"]:
        del rest[0]
    else:
        drop_dashes(rest)
    if launcher is _DEEPSPEED and "--nnodes" in translation.flags and "--nproc-per-node" not in translation.flags:
        translation.flags.extend(["--nproc-per-node", "gpu"])  # by default, DeepSpeed starts a rank for each GPU
    return translation


def _pop_flag(words: list[str], launcher: Launcher) -> tuple[str, list[str]]:
    """Remove `--flag=value`, `--flag value` or `--switch` from the front. Return its name as typed, and its values."""
    typed, has_value, value = words.pop(0).partition("=")
    if has_value:
        return typed, [value]
    flag = typed.replace("_", "-")
    is_switch = flag in launcher.switches or flag.startswith("--use-") or flag == launcher.no_rank_flag
    return typed, [words.pop(0)] if words and not is_switch else []


def drop_dashes(script: list[str]) -> None:
    """Remove a `--` after the script's name, as a launcher's argparse does unless a `--` stood before the name."""
    if script[1:2] == ["--"]:
        del script[1]


def refuse_in_script() -> None:
    """Refuse, from now on, a launcher that this process starts or calls."""
    popen = subprocess.Popen.__init__
    system = os.system

    @wraps(popen)
    def checked_popen(process: subprocess.Popen, args: Any, *more_args: Any, **options: Any) -> None:
        _refuse_launcher(args)
        popen(process, args, *more_args, **options)

    def checked_system(command: Any) -> int:
        _refuse_launcher(command)
        return system(command)

    def launch_agent(*_: Any, **__: Any) -> NoReturn:
        raise UserError(
            "the script calls torchrun's elastic_launch, whose processes are neither simulated nor measured: give "
            "twinclock launch the script that it starts, or call torch.multiprocessing.spawn"
        )

    patch(subprocess.Popen, "__init__", checked_popen)
    patch(os, "system", checked_system)
    after_import("torch.distributed.launcher.api", lambda api: patch(api, "launch_agent", launch_agent))


def _refuse_launcher(command: Any) -> None:
    """Refuse a program with its arguments, or a line for the shell, that runs a script under a launcher."""
    if isinstance(command, str):
        try:
            command = shlex.split(command)
        except ValueError:
            return
    if not isinstance(command, list | tuple):
        return
    words = [os.fsdecode(word) if isinstance(word, bytes) else str(word) for word in command]
    for index in range(len(words)):
        # A word names a program if it comes first, or follows `&&`, `;`, NAME=value, or a word that runs a program.
        is_program = index == 0 or re.fullmatch(r"&&|-m|env|exec|nohup|\w+=.*|.*;|.*python[\d.]*", words[index - 1])
        translation = translated(words[index:]) if is_program else None
        if translation and translation.script:
            raise translation.refusal()
