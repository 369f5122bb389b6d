"""The cost of metering a script under torchrun, as `twinclock launch --hardware cpu` does.

    python -m experiments.benchmarks.metering [--num-workers 2] [--steps 300] [script.py [arguments]]

Within one run the meter is on for some steps and off for the next ones, in turn. Each pair of such blocks gives a ratio
of the median times of their steps, without the step in which the meter was switched. The counter of steps, which takes
a few microseconds, stays on. With the default script it takes about a minute.

On a Xeon (2.0 GHz), the ratio is 1.02 with `--steps 200`.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import override

import torch

from hardware.launcher.common.options import Options
from hardware.launcher.common.script import Script
from hardware.launcher.real.files import Job, RankFiles
from hardware.launcher.real.rank import Recorder

BLOCK = 6  # steps between two switches
DEFAULT = str(Path(__file__).parent / "scripts" / "trainer.py")


class Alternating(Recorder):
    """The launcher's recorder, but it meters only blocks 0, 2, 4 and so on. It notes when each step ends."""

    def __init__(self, job: Job, rank: int, files: RankFiles) -> None:
        super().__init__(job, rank, files)
        self.ends_s = [time.perf_counter()]

    @override
    def _record_step(self, parameters: list[torch.Tensor]) -> None:
        block, step = divmod(len(self.ends_s) - 1, BLOCK)
        if block % 2 == 0:
            super()._record_step(parameters)
        self.ends_s.append(time.perf_counter())
        if step == BLOCK - 1:  # the block ends: switch the meter off after an even one, and on after an odd one
            switch_meter = self._collectives.attach if block % 2 else self._collectives.detach
            switch_meter()


def as_rank(folder: Path, given: argparse.Namespace) -> None:
    """Run the script as a rank, with the command line `given`. Rank 0 writes the times of its steps to the folder."""
    rank = int(os.environ["RANK"])
    # The bare values mean no folder of configs, no overrides, the output of rank 0, no timeline, and the seed 0.
    options = Options("cpu", None, [], given.num_workers, "0", "", 0, Path(given.script), given.rest, steps=given.steps)
    recorder = Alternating(Job(options, outputs={}, cpus=None, everywhere=set()), rank, RankFiles(folder, 0, rank))
    Script(options.script, options.arguments).run(rank)
    if rank == 0:
        (folder / "steps").write_text(json.dumps([end - begin for begin, end in pairwise(recorder.ends_s)]))
    if torch.distributed.is_initialized():
        torch.distributed.destroy_process_group()


def measure(given: argparse.Namespace) -> dict[str, float]:
    """Run the script under torchrun, and return the cost of metering with the quartiles over pairs of blocks."""
    with tempfile.TemporaryDirectory() as folder:
        torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone"]
        torchrun.append(f"--nproc-per-node={given.num_workers}")
        command = [*torchrun, "-m", "experiments.benchmarks.metering", f"--folder={folder}", *sys.argv[1:]]
        subprocess.run(command, stdout=sys.stderr, env={"OMP_NUM_THREADS": "1", **os.environ}, check=True)
        steps_s = json.loads(Path(folder, "steps").read_text())
    starts = range(0, len(steps_s) - BLOCK + 1, BLOCK)  # a block's first step follows a switch, and is left out
    blocks_s = [statistics.median(steps_s[start + 1 : start + BLOCK]) for start in starts]
    pairs = list(zip(blocks_s[2::2], blocks_s[3::2], strict=False))  # (metered, plain); blocks 0 and 1 are a warm-up
    if len(pairs) < 2:  # quartiles need two pairs, which makes six blocks with the warm-up
        sys.exit(f"the script took {len(steps_s)} optimizer steps, and at least {6 * BLOCK} are needed")
    low, middle, high = statistics.quantiles([metered / plain for metered, plain in pairs], n=4)
    plain_s = statistics.median(plain for _, plain in pairs)
    ratios = {"metered_over_plain": middle, "quartile_1": low, "quartile_3": high}
    return ratios | {"plain_step_s": plain_s, "pairs": len(pairs)}


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--num-workers", type=int, default=2)
    parser.add_argument("--steps", type=int, default=300)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("script", nargs="?", default=DEFAULT)
    parser.add_argument("rest", nargs=argparse.REMAINDER, metavar="arguments")
    arguments = parser.parse_args()
    if arguments.folder is not None:  # `measure` has started this process, through torchrun
        as_rank(arguments.folder, arguments)
    else:
        figures = measure(arguments)
        print(json.dumps({"script": Path(arguments.script).name, "num_workers": arguments.num_workers, **figures}))


if __name__ == "__main__":
    main()
