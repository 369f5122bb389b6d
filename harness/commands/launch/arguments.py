"""Read the command line of `twinclock launch`. It imports nothing heavy."""

import argparse
import re
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from typing import Literal, NamedTuple

from hardware.launcher.common import launchers
from hardware.launcher.common.options import LaunchOptions
from harness.commands.launch import torchrun_flags
from harness.errors import UserError, require
from harness.terminal.commands import typed

DESCRIPTION = """\
Run a script that uses torch.distributed, unmodified, on a simulated machine or under torchrun on this one, and record
its step times, time shares, bytes, peak memory and the losses that it logs to W&B.

On simulated hardware each rank is a process with the environment that torchrun would give it. Process groups use the
simulated network, the script reads virtual time, and on simulated GPUs it finds torch.cuda. Lists such as
--num-workers 1,2,4 or --hardware cpu,sim_here run every combination, and compare the runs.
See docs/guides/launcher.md."""
FAKE_STEPS = 4  # the first is not measured, and DistributedDataParallel rebuilds its buckets in the second
SETTINGS = ("hardware", "tracking", "runs_dir")  # what overrides may change
_TORCHRUN_SWITCHES = [spelling for name in torchrun_flags.SWITCHES for spelling in torchrun_flags.spellings(name)]
_SWITCHES = {"-h", "--help", "--fake", *_TORCHRUN_SWITCHES}  # the flags that take no value
_COUNTS = re.compile(r"--(num-workers|nproc[-_]per[-_]node)\b")  # the flags that set the number of ranks


class RankCounts(NamedTuple):
    """The numbers of ranks and nodes of a run. A number that the command line leaves open is None."""

    num_ranks: int | None = None
    num_nodes: int | None = None
    ranks_per_node: int | Literal["auto"] | None = None


def launches(arguments: Sequence[str]) -> list[LaunchOptions]:
    """Return the options of each run that a command line asks for; those with fewer ranks come first.

    An argument with an `=` before the script overrides a setting of the hardware or of tracking.

    Raises:
        UserError: naming the flag, its value and the fix.
    """
    flags, overrides, script = _split_arguments(arguments)
    rank_flag = ""
    if script and (foreign := launchers.translated(script)):  # the "script" is another launcher's command
        flags = _merge_foreign_flags(foreign, flags, overrides)
        script = foreign.script
        rank_flag = foreign.rank_flag
    parsed = _make_parser().parse_args(flags)
    if not script:
        _make_parser().error("name a script")
    _check_arguments(parsed, overrides)
    steps = FAKE_STEPS if parsed.fake and parsed.steps is None else parsed.steps
    agent = torchrun_flags.agent_of(parsed)
    seeds = _parse_numbers("--seed", parsed.seed, least=0)
    runs = [
        LaunchOptions(
            hardware=hardware,
            config_dir=parsed.config_dir,
            overrides=overrides,
            num_workers=num_workers,
            log_rank=_parse_log_ranks(parsed),
            timeline=parsed.timeline,
            seed=seed,
            script=Path(script[0]),
            arguments=script[1:],
            is_module=parsed.module and not parsed.run_path,
            num_nodes=num_nodes,
            ranks_per_node=ranks_per_node,
            steps=steps,
            fake=parsed.fake,
            scaling=parsed.scaling,
            agent=agent,
            rank_flag=rank_flag,
        )
        for seed, (num_workers, num_nodes, ranks_per_node), hardware in product(
            seeds, _list_layouts(parsed, overrides), dict.fromkeys(parsed.hardware.split(","))
        )
    ]
    if runs[0].source() is None:
        if runs[0].is_module:
            raise UserError(f"-m {script[0]}: there is no such module to run, in this folder or installed")
        raise UserError(f"script {script[0]} does not exist: name a Python file")
    if parsed.timeline and len(runs) > 1:
        raise UserError(f"--timeline names one file for {len(runs)} runs: leave it out, each run's folder has its own")
    return runs


def _merge_foreign_flags(foreign: launchers.Translated, flags: Sequence[str], overrides: Sequence[str]) -> list[str]:
    """Merge our flags with those translated from another launcher's command, whose number of ranks replaces ours.

    Raises:
        UserError: with the command to type, if the launcher would do more than start the ranks.
    """
    foreign_sets_ranks = any(_COUNTS.match(flag) for flag in foreign.flags)
    our_flags = list[str]()
    words = iter(flags)
    for word in words:
        flag_and_value = [word] if "=" in word or word in _SWITCHES else [word, next(words)]
        is_replaced = word in ("-m", "--module") or (foreign_sets_ranks and _COUNTS.match(word))
        if not is_replaced:
            our_flags += flag_and_value
    if foreign.unknown or foreign.launcher is launchers.ACCELERATE:  # accelerate also reads a file of settings
        raise foreign.refusal([*our_flags, *overrides])
    return [*our_flags, *foreign.flags]


def _check_arguments(parsed: argparse.Namespace, overrides: Sequence[str]) -> None:
    for override in overrides:
        section = re.split(r"[./=@]", override.lstrip("+~"))[0]  # "hardware" of "+hardware.pinning=true"
        if section not in SETTINGS:
            rule = "begin with hardware, tracking or runs_dir, and arguments of the script come after its name"
            raise UserError(f"{override} is not a hardware setting: overrides {rule}")
        if override.startswith("hardware="):
            raise UserError(f"write --hardware {override.partition('=')[2]} for {override}")
    if parsed.config_dir is not None and not parsed.config_dir.is_dir():
        raise UserError(f"--config-dir {parsed.config_dir}: there is no such folder")
    if ".yaml" in parsed.hardware:
        fix = "a file of your own is DIR/hardware/mine.yaml for --config-dir DIR --hardware mine"
        raise UserError(f"--hardware must be a name without .yaml, got {parsed.hardware}: {fix}")
    require(all(parsed.hardware.split(",")), "--hardware", "must be a name such as sim_dgx, or a list", parsed.hardware)
    rule = "must be >= 2, since the first step is not measured"
    require(parsed.steps is None or parsed.steps >= 2, "--steps", rule, parsed.steps)


def _list_layouts(parsed: argparse.Namespace, overrides: Sequence[str]) -> list[RankCounts]:
    """Return a `RankCounts` for each size that --num-workers, or else --nnodes and --nproc-per-node, ask for."""
    counts = {"--num-workers": parsed.num_workers, "--nproc-per-node": parsed.nproc_per_node, "--nnodes": parsed.nnodes}
    count_flags = [flag for flag, value in counts.items() if value is not None]
    is_overridden = any(override.lstrip("+").startswith("hardware.num_workers=") for override in overrides)
    if count_flags and is_overridden:
        raise UserError(f"{count_flags[0]} and hardware.num_workers both set the number of ranks: give one of them")
    if parsed.num_workers is not None:
        if len(count_flags) > 1:
            fix = "give --nnodes and --nproc-per-node"
            raise UserError(f"--num-workers and {count_flags[1]} both set the number of ranks: {fix}")
        rank_counts = _parse_numbers("--num-workers", parsed.num_workers)
        if parsed.standalone:
            return [RankCounts(num_ranks, num_nodes=1, ranks_per_node=num_ranks) for num_ranks in rank_counts]
        return [RankCounts(num_ranks) for num_ranks in rank_counts]
    if is_overridden or not (count_flags or parsed.standalone):
        return [RankCounts()]  # the hardware's settings decide
    nodes = _parse_numbers("--nnodes", re.sub(r"(?<![^,])\d+:", "", parsed.nnodes or "1"))  # MIN:MAX counts as MAX
    if parsed.nproc_per_node in ("auto", "gpu", "cpu"):
        return [RankCounts(num_nodes=num_nodes, ranks_per_node="auto") for num_nodes in nodes]
    sizes = product(nodes, _parse_numbers("--nproc-per-node", parsed.nproc_per_node or "1"))
    return sorted(RankCounts(num_nodes * per_node, num_nodes, per_node) for num_nodes, per_node in sizes)


def _parse_log_ranks(parsed: argparse.Namespace) -> str:
    flag = "--log-rank" if parsed.log_rank else "--local-ranks-filter"
    ranks = parsed.log_rank or parsed.local_ranks_filter
    if ranks and not re.fullmatch(r"all|[0-9]{1,9}(,[0-9]{1,9})*", ranks):
        raise UserError(f"{flag} must be a rank or all, got {ranks}")
    return ranks or "0"


def _parse_numbers(flag: str, text: str, least: int = 1) -> list[int]:
    """Return the whole numbers of a list, in increasing order.

    >>> _parse_numbers("--num-workers", "4,1,2")
    [1, 2, 4]
    """
    if not re.fullmatch(r"-?[0-9]{1,18}(,-?[0-9]{1,18})*", text):
        raise UserError(f"{flag} must be a whole number, or a list such as 1,2,4, got {text}")
    numbers = sorted(set(map(int, text.split(","))))
    require(numbers[0] >= least, flag, f"must be >= {least}", numbers[0])
    return numbers


def _split_arguments(arguments: Sequence[str]) -> tuple[list[str], list[str], list[str]]:
    """Split the arguments into flags with their values, overrides, and the script with its arguments.

    >>> _split_arguments(["--seed", "1", "hardware.num_workers=2", "-m", "train", "--lr=1"])
    (['--seed', '1', '-m'], ['hardware.num_workers=2'], ['train', '--lr=1'])
    """
    flags = list[str]()
    overrides = list[str]()
    rest = list(arguments)
    while rest and (rest[0].startswith("-") or "=" in rest[0]):
        word = rest.pop(0)
        if word == "--":
            return flags, overrides, rest
        if not word.startswith("-"):
            overrides.append(word)
            continue
        flags.append(word)
        if rest and "=" not in word and word not in _SWITCHES:
            flags.append(rest.pop(0))
    launchers.drop_dashes(rest)
    return flags, overrides, rest


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        typed("launch"),
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        usage="%(prog)s [options] [hardware.key=value ...] [tracking=none] script.py [arguments of the script ...]",
        allow_abbrev=False,
    )
    add = parser.add_argument
    default = "(default: %(default)s)"
    add("--hardware", default="sim_ethernet", metavar="NAME", help=f"cpu, gpus, or sim_* of conf/hardware {default}")
    add("--config-dir", type=Path, metavar="DIR", help="DIR/hardware/mine.yaml is --config-dir DIR --hardware mine")
    add("--num-workers", metavar="N", help="number of ranks, or a list (default: that of the hardware's file)")
    add("--fake", action="store_true", help="predict time and memory at full size: large tensors are fake tensors")
    add("--steps", type=int, metavar="N", help=f"stop after N steps (default: {FAKE_STEPS} with --fake)")
    scaling = f"for speedups: whether each rank adds a batch to a step, or ranks divide one {default}"
    add("--scaling", choices=("weak", "strong"), default="weak", help=scaling)
    add("--log-rank", metavar="RANKS", help="ranks whose output is shown, or all; pdb stops in the first (default: 0)")
    add("--timeline", metavar="FILE", help="also write the timeline for ui.perfetto.dev there; '' for none at all")
    add("--seed", default="0", help=f"seed of jitter, and of random numbers that the script does not seed {default}")
    torchrun_flags.add_flags(parser)
    return parser
