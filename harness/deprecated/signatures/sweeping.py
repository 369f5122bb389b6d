"""Experiments that draw on the axes of matplotlib."""

import argparse
import json
import sys
from collections.abc import Callable, Sequence
from functools import partial
from inspect import Parameter, signature
from pathlib import Path
from typing import Any

from experiments import sweeping
from experiments.sweeping import Case, Experiment
from harness.deprecated import drawing
from harness.deprecated.old_calls import only_if
from harness.settings.mistakes import MISTAKES, sentence

_WITH_TWO_PANELS = (
    "bounded_staleness",
    "buffered_federated",
    "gossip_crossover",
    "overlap_limit",
    "pipeline_depth",
    "sharding_memory",
    "sockets",
)
panels = property(lambda experiment: 2 if experiment.folder.name in _WITH_TWO_PANELS else 1)


def _takes_panels(draw: Callable) -> bool:
    return sum(each.default is Parameter.empty for each in signature(draw).parameters.values()) == 2


@only_if(_takes_panels)
def init_experiment(
    self: Experiment, folder: Path, cases: Sequence[Case], figures: Callable, draw: Callable, panels: int = 1
) -> None:
    """Build an experiment whose `draw` takes the rows and this many axes."""
    Experiment.__init__(self, folder, cases, figures, draw)
    vars(self).update(panels=panels, save=partial(_save_panels, self), main=partial(_run_command, self))


def save_picture(self: Experiment, path: Path) -> None:
    """Draw the results into a file."""
    sweeping.save(self.draw(self.rows()), path)


def _save_panels(self: Any, path: Path) -> None:
    draw = self.draw
    if hasattr(draw, "list_adapters"):  # it is that of a built-in experiment
        (draw,) = draw.list_adapters()
    with drawing.canvas(path, self.panels) as axes:
        draw(self.rows(), axes)


def _run_command(self: Experiment, arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(f"python -m experiments.{self.folder.name}", allow_abbrev=False)
    parser.add_argument("--draw", action="store_true", help="run nothing: draw results.jsonl again")
    try:
        if not parser.parse_args(arguments).draw:
            self.keep(sweeping.run(self.cases))
        _save_panels(self, self.picture)
    except MISTAKES as error:
        print(f"error: {sentence(error)}", file=sys.stderr)
        return 1
    print(json.dumps(self.figures(self.rows())))
    return 0
