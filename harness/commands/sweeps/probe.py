"""Plans a command's jobs before Hydra starts, to find the sweep that `resume=last` or `resume=auto` extends."""

from collections.abc import Sequence
from pathlib import Path

from hydra.core.utils import setup_globals
from hydra.types import RunMode

from harness.calibration.in_use import COPY, share_calibration
from harness.commands.sweeps.matching import Matcher
from harness.commands.sweeps.plan import JobChecks, fit_jobs, read_saved_jobs
from harness.commands.sweeps.saved import SavedSweep, list_params, list_task_overrides
from harness.settings.arguments import without_settings_of_swept
from harness.settings.mistakes import MISTAKES
from harness.settings.outside_hydra import load_command


class Probe:
    """Tells whether one command line extends saved sweeps. It builds each job once, and writes nothing."""

    def __init__(self) -> None:
        self._checks: dict[Path | None, JobChecks] = {}  # by the folder of a sweep that has its own calibration

    def extends(self, saved: SavedSweep, arguments: Sequence[str]) -> bool:
        """Return whether a command line that resumes `saved` has all of that sweep's jobs; False if it is invalid."""
        # Sweeps without a copy of the calibration share the jobs that were built.
        calibrated_folder = saved.directory if (saved.directory / COPY).is_file() else None
        try:
            if calibrated_folder not in self._checks:
                self._checks[calibrated_folder] = _compose_sweep(arguments)
            checks = self._checks[calibrated_folder]
            overrides = [*list_params(checks.sweep.hydra.sweeper.params), *list_task_overrides(arguments)]
            with share_calibration(saved.directory):
                jobs = read_saved_jobs(checks, saved, overrides)
                Matcher(saved, checks.sweep, fit_jobs(checks, overrides), checks.find_settings).match_jobs(
                    jobs, overrides
                )
        except MISTAKES:
            return False
        return True


def _compose_sweep(arguments: Sequence[str]) -> JobChecks:
    setup_globals()
    loader, sweep = load_command(without_settings_of_swept([*arguments, "hydra.mode=MULTIRUN"]), RunMode.MULTIRUN)
    return JobChecks(sweep, loader, is_resumed=True)
