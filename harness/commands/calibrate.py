"""twinclock calibrate: measure this machine or a cluster, for the simulator."""

import argparse
import datetime
import os
import sys
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from harness.calibration.constant import MeasuredConstant, warning
from harness.commands.calibrate_cluster import run_cluster_calibration
from harness.environment.devices import hide_devices
from harness.environment.ending import leave
from harness.errors import TwinclockError, require
from harness.records import stored_calibration
from harness.terminal.commands import typed
lazy from hardware.real.cores.idle_cores import put_idle_cores_first
lazy from hardware.real.cores.topology import read_topology  # imports torch, which --help must not wait for
lazy from harness.calibration import core, memory
lazy from harness.calibration.deadlines import Deadlines
lazy from harness.calibration.everything import calibrate  # imports torch, which --help must not wait for
lazy from harness.calibration.files import check_folder, write
lazy from harness.terminal.console import Terminal
lazy from harness.terminal.progress import Progress

DESCRIPTION = """\
Measure this machine or a cluster, so that the simulator can predict it.

everything  all that decides the time of a run, in about three minutes: caches, locks, native kernels, torch's
            operators, and gloo's messages between workers. hardware=sim_here uses it; without this
            command it measures only what a run needs, in fewer rounds.
memory      only caches, sockets, locks and native kernels, in some seconds, as device files in a folder.
cluster     the link between two hosts and the computing of one, in about four minutes, as hardware files in a folder.
            Start it with `srun -N 2 -n 2`, or with torchrun on two hosts. It covers CPUs over gloo. For GPUs over
            NCCL, run nccl-tests and set measured.collectives (docs/guides/clusters.md).

Measure while the machine does nothing else. If you may use it, `chrt -f 50` before the command keeps other programs off
the cores. It has no effect on `cluster`."""


def main(arguments: Sequence[str]) -> int:
    """Run the command and return the exit status."""
    options = _make_parser().parse_args(arguments)
    status = _calibrate(options)
    if options.what == "cluster":
        leave(status)  # a rank has threads that wait for the other rank, and that would abort a normal exit
    return status


def _calibrate(options: argparse.Namespace) -> int:
    folder = options.output or Path("calibrated")
    try:
        if options.what == "cluster":
            return run_cluster_calibration(folder, options.name or "cluster")
        if options.what == "memory":
            return _calibrate_memory(folder, options.name or "this_machine")
        return _calibrate_everything(options.output)
    except KeyboardInterrupt:
        print("interrupted: nothing was written", file=sys.stderr)
        return 130
    except TwinclockError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1


def _calibrate_everything(output: Path | None) -> int:
    """Run the whole calibration for `hardware=sim_here`."""
    if output is not None:
        os.environ[stored_calibration.VARIABLE] = str(output)
    calibrate(Progress(Terminal()), _print_constant)
    variable = "" if output is None else f"{stored_calibration.VARIABLE}={output} "
    print(f"\nwrote {stored_calibration.path()}; to compare a run with its prediction:")
    sweep = "algorithm=all_reduce,gossip problem=digits_mlp hardware=cpu,sim_here hardware.num_workers=2"
    print(f"  {variable}{typed('run')} -m {sweep}")
    return 0


def _calibrate_memory(output: Path, name: str) -> int:
    """Measure memory and a core, and write their device files."""
    require(name.isidentifier(), "--name", "must be a name of letters, digits and underscores", name)
    check_folder(output)  # refuse a bad folder before anything is measured
    topology = put_idle_cores_first(read_topology().choose_cores().group_nodes())
    constants = list[MeasuredConstant]()
    memory.pairs(topology)  # refuses a machine with one core
    memory.check_system()
    parts = {"caches and locks": partial(memory.constants, topology)}
    parts["one core"] = partial(core.constants, topology.cores[0].cpus[0])
    with closing(Deadlines()) as deadlines:
        for subject, measure in parts.items():
            for constant in deadlines.call(f"measuring {subject}", measure):
                constants.append(constant)
                _print_constant(constant)
    paths = write(output, name, f"{stored_calibration.processor()}, measured {datetime.date.today()}", constants)
    if notice := warning(constants):
        print(f"\n{notice}", file=sys.stderr)
    print(f"\nwrote {' and '.join(str(path) for path in paths)}; to use them:")
    sockets = next(constant.value for constant in constants if constant.name == "sockets")
    machine = "sim_cpu" if sockets == 1 else "sim_numa2"  # sim_cpu has one socket, whatever the file says
    settings = f"hardware={machine} hardware.num_workers=2 hardware/memory={name} hardware/compute={name}"
    print(f"  {typed('run')} --config-dir {output} algorithm=hogwild {settings}")
    return 0


def _print_constant(constant: MeasuredConstant) -> None:
    value = constant.value if isinstance(constant.value, int) else f"{constant.value:.3g}"
    spread = "" if constant.spread is None else f"{100 * constant.spread:.0f} %"
    print(f"{constant.name:22s} {value!s:>10s} {spread:>6s}  {constant.how}", flush=True)


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        typed("calibrate"), description=DESCRIPTION, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("what", nargs="?", choices=["everything", "memory", "cluster"], default="everything", help="what to measure")
    where = "the file to write (default: one in your cache); for memory and cluster, a folder for --config-dir"
    add("--output", type=Path, help=where)
    add("--name", help="the name of the files (default: this_machine for memory, and cluster for cluster)")
    return parser


if __name__ == "__main__":
    hide_devices()
    sys.exit(main(sys.argv[1:]))
