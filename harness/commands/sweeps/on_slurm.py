"""Submits all jobs of a sweep to Slurm, and waits until its journal has the end of each.

    the calibration   one job, if twins need it. They start only if it succeeds
    the runs          an array for the jobs that ask for the same nodes, tasks and GPUs
    the baselines     one job for each. It follows its runs if it needs their lengths

The calibration and the baselines are "support" jobs, which have their own journal. A job is "open" while Slurm may
still have it. A baseline trains whole unless its model is large, and its job also times the algorithms on one worker.
An extension of the sweep keeps the recorded time, unless other programs have disturbed the baseline.

No job needs this process. Ctrl-C cancels them, while SIGTERM and a hang-up only end the wait.
"""

import json
import os
import signal
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, NoReturn

from hydra.core.utils import JobReturn, JobStatus
from omegaconf import DictConfig, OmegaConf

from harness.calibration.in_use import COPY
from harness.commands.slurm import states
from harness.commands.slurm.resources import fit_resources
from harness.commands.slurm.submitting import ONE_CPU, QueueFull, defer_signals, handle_signal, submit
from harness.commands.sweeps import baseline_jobs, journal
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.lines import print_job
from harness.commands.sweeps.needs import Needs, find_most_gpus
from harness.commands.sweeps.objective import check_direction, get_worst_objective
from harness.commands.sweeps.plan import JobChecks, SweepJob
from harness.commands.sweeps.resume import explain_how_to_end, how_to_continue
from harness.commands.sweeps.slurm_journal import (
    CLUSTER,
    SUPPORT,
    ask_about_sweep,
    read_cluster,
    read_jobs,
    settle_sweep,
)
from harness.commands.sweeps.slurm_tasks import BaselineTask, CalibrationTask, RunTask, SupportTask
from harness.compare.reading.unsubmitted import count_unsubmitted
from harness.compare.text.sentences import counted
from harness.environment.whole_files import replace_text
from harness.errors import UserError
from harness.records.stored_calibration import use_copy
from harness.settings import varied
from harness.settings.invocation import Invocation
from harness.terminal.console import Terminal

CALIBRATION = "calibration"
_ONE_TASK = "each job gets one task on one node: only hardware=torchrun uses hydra.launcher.nodes and tasks_per_node"


class _Left(KeyboardInterrupt):
    """SIGTERM has ended the wait."""


class SlurmSweep:
    """The jobs of one sweep on Slurm.

    Args:
        launcher: Hydra's launcher, which has the settings for Slurm, and runs one job when it is called.
        is_search: whether this process chooses further jobs from the results of these.
    """

    def __init__(self, config: DictConfig, launcher: Any, is_search: bool = False) -> None:
        self._is_search = is_search
        self._launcher = launcher
        self._directory = Path(config.hydra.sweep.dir).absolute()
        self._support = self._directory / SUPPORT
        self._width = config.hydra.callbacks.report.width

    def run(self, jobs: Sequence[SweepJob], left: Sequence[SweepJob], at_once: int | None) -> None:
        """Submit the jobs in `left` that are not queued yet, with their support jobs, and wait for the whole sweep."""
        cluster = read_cluster(self._directory)
        if not self._list_open_ids():  # only then may the sweep move to another cluster
            cluster = os.environ.get("SLURM_CLUSTERS", cluster)
        self._directory.mkdir(parents=True, exist_ok=True)
        replace_text(self._directory / CLUSTER, cluster)
        with states.set_variables({"SLURM_CLUSTERS": cluster}):
            self._submit_and_wait(jobs, left, at_once)

    def _select_new(self, left: Sequence[SweepJob]) -> list[SweepJob]:
        """Return the jobs that are neither on Slurm nor finished. A search submits all its jobs."""
        entries = journal.read(self._directory)
        covered = {number for number, entry in entries.items() if entry.is_open or entry.status == "finished"}
        return [job for job in left if self._is_search or job.number not in covered]

    def _note_resources(self, new: Sequence[SweepJob]) -> None:
        if not self._launcher.params["cpus_per_task"] and any(job.needs.cpus for job in new):
            Terminal().say(f"note: {ONE_CPU}")
        num_tasks = self._launcher.params["nodes"] * self._launcher.params["tasks_per_node"]
        if new and num_tasks > 1 and not any(job.needs.ranks for job in new):
            Terminal().say(f"note: {_ONE_TASK}")

    def _submit_and_wait(self, jobs: Sequence[SweepJob], left: Sequence[SweepJob], at_once: int | None) -> None:
        """Submit and wait. After a signal or a refusal, tell the user what has become of the jobs on Slurm."""
        new = self._select_new(left)
        earlier_ids = {job.job_id for job in self._list_jobs() if not job.is_open}
        self._note_resources(new)
        try:
            with handle_signal(signal.SIGTERM, _leave):
                with defer_signals():
                    self._submit_runs(new, at_once)
                    self._submit_baselines(jobs, new)
                if "mode" in self._launcher.config.hydra.sweep:  # as Hydra's launcher does
                    self._directory.chmod(int(str(self._launcher.config.hydra.sweep.mode), 8))
                self._wait([job for job in self._list_jobs() if job.job_id not in earlier_ids])
        except _Left:
            raise KeyboardInterrupt(f"the wait, and the jobs go on\n{explain_how_to_end(self._directory)}") from None
        except KeyboardInterrupt:
            job_ids = self._list_open_ids()
            states.cancel_jobs(job_ids)
            for alive in states.keep_asking(lambda: settle_sweep(self._directory)):
                if not alive:  # wait while jobs save, or else a resume would wait for them instead of submitting them
                    break
            raise KeyboardInterrupt(f"in mid-sweep, and cancelled {counted(len(job_ids), 'job')} on Slurm") from None
        except QueueFull as full:
            raise UserError(f"{full}, {self._explain_full_queue()}") from full
        except UserError:
            if job_ids := self._list_open_ids():
                Terminal().say(f"note: Slurm has the jobs {', '.join(job_ids)}; {how_to_continue(self._directory)}")
            raise

    def _explain_full_queue(self) -> str:
        """Return how to get the jobs that Slurm has not accepted. A search cancels the others, as it cannot go on."""
        if not self._is_search:
            count = count_unsubmitted(self._directory)
            left = {0: "the rest was", 1: "1 job was"}.get(count, f"{count} jobs were")
            command = how_to_continue(self._directory).removeprefix("to continue: ")
            return f"so {left} not submitted; when some have ended, type {command}"
        job_ids = self._list_open_ids()
        states.cancel_jobs(job_ids)
        num_jobs = max(1, len(job_ids) // 2)  # Slurm may still count one round when the next is submitted
        return "so repeat the search " + (f"with hydra.sweeper.n_jobs={num_jobs}" if job_ids else "later")

    def _submit_runs(self, jobs: Sequence[SweepJob], at_once: int | None) -> None:
        """Submit jobs with equal resources as arrays. If only some may run at once, each array follows the last one."""
        copy = self._directory / COPY  # the sweep's copy of the calibration
        arrays: dict[tuple[str, bool], list[SweepJob]] = {}
        for job in jobs:
            settings = fit_resources(self._launcher.params, job.needs.ranks, job.needs.gpus)
            resources = json.dumps(settings, sort_keys=True, default=str)
            lacks_calibration = job.needs.calibration and not copy.is_file()
            arrays.setdefault((resources, lacks_calibration), []).append(job)
        after_batch: list[str] = []  # Slurm's dependencies on the arrays that were submitted last
        is_limited = at_once or self._launcher.params["array_parallelism"] < len(jobs)
        for (_, lacks_calibration), array in arrays.items():
            after = []
            if lacks_calibration:
                queued = self._find_support(CALIBRATION)
                job_id = queued or self._submit_support(CalibrationTask, CALIBRATION, CALIBRATION, array)
                after = [f"afterok:{job_id}"]
            size = at_once or len(array)
            for start in range(0, len(array), size):
                with use_copy(copy) if lacks_calibration else nullcontext():
                    array_ids = self._submit_array(array[start : start + size], after + after_batch)
                if is_limited:
                    after_batch = [f"afterany:{array_id}" for array_id in array_ids]

    def _submit_array(self, jobs: Sequence[SweepJob], after: Sequence[str]) -> list[str]:
        """Submit jobs with equal needs, and return the ids of their arrays. Slurm's limits may require several."""
        tasks = []
        for job in jobs:
            entry = EndedJob(job.number, job.label, job.folder, "queued", 0.0, "")
            tasks.append(RunTask(self._launcher, self._directory, entry, [job]))
            # An earlier baseline is discarded, since the user's code may have changed.
            (self._directory / job.folder / baseline_jobs.FILE).unlink(missing_ok=True)
        array_ids = set()
        settings = fit_resources(self._launcher.params, jobs[0].needs.ranks, jobs[0].needs.gpus)
        for task, slurm_job in zip(tasks, submit(settings, tasks, after), strict=True):
            task.record_submission(slurm_job.job_id)
            array_ids.add(slurm_job.job_id.partition("_")[0])
        return sorted(array_ids)

    def _submit_baselines(self, jobs: Sequence[SweepJob], new: Sequence[SweepJob]) -> None:
        """Submit one job for each baseline that runs lack, unless a queued job already serves all of them."""
        entries = journal.read(self._directory)
        groups: dict[str, list[SweepJob]] = {}
        for job in jobs:
            if job.needs.baseline and not job.refusal:
                groups.setdefault(job.needs.baseline, []).append(job)
        for group in groups.values():
            name = f"baseline-of-{group[0].number}"
            queued = self._find_support(name)
            lacking = [job for job in group if baseline_jobs.lacks_baseline(self._directory / job.folder)]
            is_served = queued and not any(job in new for job in lacking)
            if not lacking or is_served:
                continue
            after = [f"afterany:{queued}"] if queued else []
            for job in lacking:
                if job.needs.length and entries[job.number].is_open:
                    after.append(f"afterany:{entries[job.number].job_id}")
            label = f"baseline of {', '.join(str(job.number) for job in lacking)}"
            self._submit_support(BaselineTask, name, label, lacking, after)

    def _submit_support(
        self, kind: type[SupportTask], name: str, label: str, jobs: Sequence[SweepJob], after: Sequence[str] = ()
    ) -> str:
        """Submit a calibration or a baseline for some jobs, and return Slurm's id. Its own number is negative."""
        entry = EndedJob(min(journal.read(self._support), default=0) - 1, label, name, "queued", 0.0, "")
        settings = fit_resources(self._launcher.params, most_gpus=max(job.needs.support_gpus for job in jobs))
        task = kind(self._launcher, self._support, entry, jobs)
        (slurm_job,) = submit(settings, [task], after)
        task.record_submission(slurm_job.job_id)
        return slurm_job.job_id

    def _find_support(self, name: str) -> str:
        """Return the id of the last job of a calibration or a baseline that is alive; "" if there is none."""
        job_ids = [job.job_id for job in journal.read(self._support).values() if job.is_open and job.folder == name]
        return job_ids[-1] if job_ids else ""

    def _list_jobs(self) -> list[EndedJob]:
        runs = sorted(journal.read(self._directory).values(), key=lambda job: job.number)
        return [*runs, *journal.read(self._support).values()]

    def _list_open_ids(self) -> list[str]:
        return [job.job_id for job in self._list_jobs() if job.is_open]

    def _wait(self, waiting: Sequence[EndedJob]) -> None:
        """Print a line with each job's id, and wait. Print another line for each job once it has ended."""
        if not waiting:
            return
        width = max(self._width, *(len(job.label) for job in waiting))
        queued = {}
        with suppress(states.NoAnswer):  # Slurm's words may show that a job can never start
            answer = ask_about_sweep(self._directory)
            entries = [*read_jobs(self._directory, answer).values(), *read_jobs(self._support, answer).values()]
            queued = {job.job_id: job for job in entries if job.status == "queued"}
        for job in waiting:
            print_job(self._directory, queued.get(job.job_id, job), width)
        if not self._is_search:
            Terminal().say(f"Ctrl-C cancels these jobs, but you may log out; {explain_how_to_end(self._directory)}")
        job_ids = {job.job_id for job in waiting if job.is_open}
        for _ in states.keep_asking(lambda: settle_sweep(self._directory), lambda: not self._list_open_ids()):
            jobs = [job for job in self._list_jobs() if job.job_id in job_ids]
            for job in jobs:
                if not job.is_open:
                    print_job(self._directory, job, width)
            job_ids = {job.job_id for job in jobs if job.is_open}
            if not job_ids:
                return


def launch_trials(launcher: Any, trials: Sequence[Sequence[str]], first_number: int) -> list[JobReturn]:
    """Run the jobs that another sweeper has chosen, and return their objectives. A lost job has the worst one."""
    sweep = launcher.config
    checks = JobChecks(sweep, launcher.hydra_context.config_loader, is_resumed=False)
    jobs = []
    for number, overrides in enumerate(trials, first_number):
        with checks.compose(overrides, number) as config:
            # The folder's name may have Slurm's id, which is not known yet.
            folder = OmegaConf.select(config, "hydra.sweep.subdir", throw_on_resolution_failure=False) or number
            check_direction(config, Invocation(config))
            worst = get_worst_objective()
            needs = Needs(gpus=find_most_gpus(config))
        label = varied.label(varied.parsed(overrides), sweep.hydra.callbacks.report.varies)
        jobs.append(SweepJob(number, overrides, str(folder), label, "", needs=needs))
    SlurmSweep(sweep, launcher, is_search=True).run(jobs, jobs, None)
    entries = journal.read(Path(sweep.hydra.sweep.dir))
    returned = []
    for job in jobs:
        objective = entries[job.number].objective
        value = worst if objective is None else float(objective)
        returned.append(JobReturn(job.overrides, status=JobStatus.COMPLETED, _return_value=value))
    return returned


def _leave(*_: object) -> NoReturn:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # `timeout` sends two
    raise _Left
