"""Runs a draw and its twin through the real command. Each runs when a rule first asks for it, and only once."""

import json
import shlex
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from commands import CALIBRATION
from taped_runs import SharedTape

from tests.combinations.drawing import DEATH, Draw
from tests.combinations.options import Settings, find_class, format_overrides, is_simulated
from tests.combinations.refusals import find_fix
from tests.combinations.runs import Run, run_in_new_process, run_in_this_process

MOST_FIXES = 5  # a careless draw may have several mistakes, and each refusal names one
USUAL = {"tracking": "files", "budget.observations": 2}
SLOWER = 100.0  # the factor by which the bandwidths of the slower network are lower


class Case:
    """A draw with its runs.

    Attributes:
        draw: the draw, with the fixes of its refusals applied.
        refusals: the refused runs, in order.
        runs: all runs so far, the refused ones too.
        script: the command lines so far, which repeat the case in a shell.
    """

    def __init__(self, draw: Draw, directory: Path) -> None:
        self.draw = draw
        self.refusals: list[Run] = []
        self.runs: list[Run] = []
        self.script = [f"export TWINCLOCK_CALIBRATION={shlex.quote(CALIBRATION)}"]
        self._directory = directory

    def run_command(self, arguments: Sequence[str]) -> Run:
        """Run `twinclock run` with these arguments."""
        self.script.append(f"twinclock run {shlex.join(arguments)}")
        self.runs.append(run_in_new_process(arguments, self._directory))
        return self.runs[-1]

    def run_quickly(self, overrides: Sequence[str]) -> Run:
        """Run a new single run, in this process if its hardware is simulated."""
        options = dict(word.partition("=")[::2] for word in overrides)
        if "hardware" not in options or not is_simulated(options["hardware"]):
            return self.run_command(overrides)
        self.script.append(f"twinclock run {shlex.join(overrides)}")
        self.runs.append(run_in_this_process(overrides, self._directory))
        return self.runs[-1]

    def run_draw(self, changes: Settings) -> Run:
        """Run the command of the draw with other settings."""
        return self.run_command(self._format_draw(changes))

    def run_variant(self, changes: Settings) -> Run:
        """Run the draw quickly with other settings, by default without baselines. Such a run is never resumed."""
        return self.run_quickly(self._format_draw({"baseline": "none"} | changes))

    def run_as_job(self) -> Run:
        """Run the draw as the last job of a sweep, after another algorithm that may lack some of its settings."""
        settings = self.draw.change(USUAL).settings
        company = "gossip" if settings["algorithm"] == "all_reduce" else "all_reduce"
        swept = {"algorithm": f"{company},{settings['algorithm']}", "hydra.sweep.dir": "sweep"}
        done = self.run_command(["-m", *format_overrides(settings | swept)])
        folders = [*self._directory.glob("sweep/1-*")]
        assert folders, done.output
        return replace(done, folder=folders[0], summary=json.loads((folders[0] / "summary.json").read_text()))

    def run_from_tape(self) -> Run | None:
        """Return `timed` as it is played from a training on the draw's own network; None if it has to train."""
        changes = {"baseline": "none"} | self.choose_target()
        self.script.append("# the run on the slower network was also played from a tape of the drawn network")
        tape = SharedTape(self._format_draw(changes), self._directory)
        return tape.play(self._format_draw(changes | self.choose_other_times()))

    def read_baseline(self, run: Run) -> dict[str, Any]:
        """Return the summary of a run's sequential baseline."""
        folder = self._directory / "runs/baselines" / run.summary["speedup/baseline_id"]
        return json.loads((folder / "summary.json").read_text())

    @cached_property
    def first(self) -> Run:
        """The run as it was drawn, after the fixes that its refusals name."""
        run = self.run_draw({})
        while run.folder is None and len(self.refusals) < MOST_FIXES:
            self.refusals.append(run)
            self.draw = self.draw.change(find_fix(run.error, self.draw))
            run = self.run_draw({})
        return run

    @cached_property
    def twin(self) -> Run:
        """The last part of a run that differs from the first in all that should not matter, since runs are dear.

        It has other evaluations, and the `trouble` of the draw. Its target is one that the first run has reached, so
        that it usually has a speedup if it has baselines.
        """
        changes = {"budget.observations": 5} | self.choose_target()
        changes["baseline"] = "auto" if self.draw.dice.happens("baseline", 0.4) else "none"
        if self.is_retimed:
            changes |= self.choose_other_times()
        if self.draw.trouble == "none":
            return self.run_variant(changes)
        if self.draw.trouble == DEATH:
            return self.run_variant(changes | self._choose_death())
        changes |= self._choose_checkpoints_and_faults()
        if self.draw.trouble == "restarts":
            return self.run_variant(changes)
        with self._stop_after_checkpoint(self.draw.trouble == "stop"):
            run = self.run_draw(changes)
        return self._resume(run)

    @cached_property
    def timed(self) -> Run:
        """The simulated run on a slower network, with a target that the first run has reached."""
        return self.run_timed({})

    def run_timed(self, changes: Settings) -> Run:
        """Run `timed` with other settings."""
        return self.run_variant(self.choose_target() | self.choose_other_times() | changes)

    @property
    def is_retimed(self) -> bool:
        """Whether the twin has a slower network, or the virtual clock in place of the real one.

        A twin with a fault or a death has neither, since the time of these is taken from the first run.
        """
        return self.draw.trouble not in ("restarts", "gives up", DEATH)

    @property
    def is_simulated(self) -> bool:
        """Whether the draw's hardware has a virtual clock."""
        return is_simulated(self.draw.settings["hardware"])

    @property
    def trains(self) -> bool:
        """Whether the first run has trained a model to the end."""
        finished = self.first.has_finished
        return finished and find_class("algorithm", self.draw.settings["algorithm"]).compared_with != "nothing"

    def _format_draw(self, changes: Settings) -> list[str]:
        return format_overrides(self.draw.change(USUAL | changes).settings)

    def _resume(self, run: Run) -> Run:
        """Continue a run by the command that it has printed, or go back to its first checkpoint if it has finished."""
        if run.folder is None:
            return run
        if (run.has_given_up or run.status == 130) and (printed := run.find_commands("run")):
            return self.run_command(printed[0])
        if run.has_finished and (run.folder / "checkpoints/2").exists():
            return self.run_command([f"resume={run.folder.relative_to(self._directory)}", "checkpoint.resume_from=1"])
        return run

    def choose_target(self) -> Settings:
        if self.draw.settings.get("budget.until_target"):  # another target would give the run another length
            return {}
        initial = self.first.rows[0]["train/loss"]
        final = self.first.summary["train/loss"]
        return {"target.loss": f"{(initial + final) / 2:.6g}"} if final < initial else {}

    def choose_other_times(self) -> Settings:
        """Return the settings of a slower network or, for real hardware, of its simulation."""
        if self.is_simulated:
            return _slow_down(self.first.config["hardware"]["network"])
        return {"hardware": "sim_cpu"}

    def _choose_death(self) -> Settings:
        dice = self.draw.dice
        rank = dice.pick("dead worker", range(self.first.summary["run/num_workers"]))
        time_s = self.first.summary["time/run_s"] * (0.1 + 0.4 * dice.roll("death"))
        return {"hardware.deaths": f"{{{rank}:{time_s:.3e}}}"}

    def _choose_checkpoints_and_faults(self) -> Settings:
        dice = self.draw.dice
        run_s = self.first.summary["time/run_s"]
        changes: Settings = {"checkpoint.keep": 99}
        if self.is_simulated and not self.is_retimed and dice.happens("saves by time", 0.5):
            changes["checkpoint.every_s"] = f"{0.35 * run_s:.3e}"
        else:
            changes["checkpoint.every_epochs"] = round(0.35 * self.first.summary["progress/epoch"], 3)
        if self.is_simulated and self.draw.trouble == "restarts" and dice.happens("random faults", 0.3):
            changes["faults.mtbf_s"] = f"{run_s * self.draw.settings['hardware.num_workers']:.3e}"
        elif not self.is_retimed:
            changes["faults.times_s"] = f"[{run_s * (0.5 + 0.5 * dice.roll('fault')):.3e}]"
        if self.draw.trouble == "gives up":
            changes["faults.max_restarts"] = 0
        return changes

    @contextmanager
    def _stop_after_checkpoint(self, is_on: bool) -> Iterator[None]:
        """Ask the run in the block to stop once it has a checkpoint, as SIGTERM does. It may finish first."""
        has_ended = threading.Event()

        def watch() -> None:
            while is_on and not has_ended.wait(0.01):
                for latest in self._directory.glob("runs/[0-9]*/*/checkpoints/latest.json"):
                    with suppress(OSError):
                        latest.with_name("stop").touch()
                    self.script.append("# checkpoints/stop was created during that run")
                    return

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            yield
        finally:
            has_ended.set()
            watcher.join()


def _slow_down(network: Settings) -> Settings:
    """Return the settings of a network with lower bandwidths and longer latencies."""
    slower = {key: value / SLOWER for key, value in network.items() if key.endswith("bandwidth_bytes_per_s")}
    slower |= {key: value + 1e-3 for key, value in network.items() if key.endswith("latency_s")}
    return {f"hardware.network.{key}": f"{value:.6e}" for key, value in slower.items()}
