"""The jobs of a sweep with planted results, for tests of its conclusion and its figures."""

from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.commands.sweeps.ending import end_runs
from harness.records.record import Record
from harness.terminal.console import Terminal

EXACT = {"target__uncertainty_frac": 0.0}  # the planted crossings lie on rows


class Study:
    """Writes the jobs of a sweep. The baseline reaches the target in 2 epochs of 1 s."""

    def __init__(self, folder):
        self.folder = folder
        self.baselines = {}

    def add(self, name, epoch_s, needs=2, seed=0, workers=4, typed=None, follows=None, rows=None, comm=0.0, **more):
        """Write a job with `typed` swept settings of its algorithm, others that follow them, and a `bandwidth`."""
        network = {"bandwidth_bytes_per_s": more.pop("bandwidth")} if "bandwidth" in more else {}
        if seed not in self.baselines:
            self.baselines[seed] = write_baseline(self.folder, "sgd", curve(2, rows=20), seed=seed, **EXACT)
        typed = typed or {}
        label = f"{name}({','.join(f'{key}={value}' for key, value in typed.items())})" if typed else name
        folder = self.folder / f"{label}-{workers}-{seed}-{len([*self.folder.iterdir()])}"
        config = {"algorithm": typed | (follows or {}), "hardware": {"network": network} if network else {}}
        shares = {"perf__compute_frac": 1 - comm, "perf__comm_frac": comm} | EXACT
        rows = rows or curve(needs, epoch_s, rows=20)
        write_trained(
            folder, label, rows, self.baselines[seed], None, config, seed=seed, workers=workers, **shares, **more
        )
        varied = {f"algorithm.{key}": value for key, value in typed.items()} | {"hardware.num_workers": workers}
        varied |= {f"hardware.network.{key}": value for key, value in network.items()} | {"seed": seed}
        Record(folder).amend({"group": "sweep", "varied": varied})
        return folder

    def compare(self, **options):
        return twinclock.compare(self.folder, **options)

    def conclude(self):
        (answers,) = self.compare().answers.values()
        assert answers[0][0] == "conclusion"
        assert len(answers[0][1].splitlines()) <= 5
        assert ". " not in answers[0][1]  # each sentence has its own line
        return answers[0][1]

    def list_limits(self):
        (answers,) = self.compare().answers.values()
        return [sentence for label, sentence in answers if label == "limit"]

    def draw_first(self):
        """Return the title of the first figure, and the points of its lines by name."""
        figure = next(iter(self.compare().figures.values()))
        lines = {}
        for line in figure.data:
            lines.setdefault(line.name, dict(zip(line.x, line.y, strict=True)))
        return figure.layout.title.text, lines


def print_ending(*folders):
    """Print how a sweep of the runs in some folders ends."""
    end_runs([str(folder) for folder in folders], Terminal())
