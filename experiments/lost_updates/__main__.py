"""python -m experiments.lost_updates hardware=cpu budget.epochs=5: counts lost additions, and prints one JSON line."""

import argparse
import json
import sys
from collections.abc import Sequence
from pathlib import Path

from harness.commands.run.hydra_main import MISTAKES, leave, sentence
from harness.settings.composing import composed
lazy from experiments.lost_updates.counting import count  # --help must not wait for torch
lazy from harness.runner.build import build_setup
lazy from harness.runner.check import check_setup

DESCRIPTION = """\
Count the additions that a run without locks loses, real or simulated, with the settings of `twinclock run`:

  python -m experiments.lost_updates hardware=cpu problem.synthetic_samples=20000 budget.epochs=5

The run adds 1 wherever it would add a gradient, to counters that begin at 0, with the same rows, order, workers,
chunks, locking, sharing and memory. What the counters lack at the end has been overwritten. A counting update reads and
writes the same coordinates as a real one, but has no row values to fetch and to multiply. It is therefore a little
faster, and workers conflict a little more often. Prints one JSON line."""


def main(arguments: Sequence[str]) -> int:
    """Run the command; return the exit status."""
    options = _make_parser().parse_intermixed_args(arguments)
    try:
        overrides = ["algorithm=hogwild", "problem=logistic_regression", "tracking=none", *options.overrides]
        config = composed(overrides, options.config_dir, as_hydra=True)
        setup, _ = check_setup(build_setup(config))
        counts = count(setup)
    except KeyboardInterrupt:
        print("interrupted: nothing was counted", file=sys.stderr)
        leave(130)
    except MISTAKES as error:
        print(f"error: {sentence(error)}", file=sys.stderr)
        return 1
    settings = {name: getattr(setup.algorithm, name, None) for name in ("sharing", "locking")}
    machine = {"hardware": setup.choices["hardware"], "workers": setup.num_workers}
    print(json.dumps({"experiment": "lost_updates", **machine, **settings, **counts}))
    return 0


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "python -m experiments.lost_updates",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("overrides", nargs="*", metavar="key=value", help="settings, as of `twinclock run`")
    parser.add_argument("--config-dir", type=Path, help="a folder with groups, and modules, of your own")
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
