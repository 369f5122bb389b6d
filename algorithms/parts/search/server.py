"""The server of a hyperparameter search, which assigns jobs to workers and keeps the weights of all trials."""

import math
from collections.abc import Callable

import torch
import torch.distributed as dist

from algorithms.parts.search.strategies import Jobs, TrialStretch
from algorithms.parts.servers.correspondence import Correspondence
from harness.core.contract.deaths import PeersDied
from harness.core.worker import Worker
from harness.state.stateful import Stateful

STOP = (-1, 0, 0)  # sent in place of a job's (trial, begin, end)
WEIGHTS = 1  # the message tag of a trained model, which is received concurrently with other workers' results


class SearchServer(Stateful):
    """Assigns trials to workers, and keeps their results and the best model.

    Args:
        initial: the state of a new trial, as a message.
        load: loads a state's buffers into this rank's model, and returns the state's flat weights.
    """

    stateful = ("_jobs", "_best", "_score", "_best_s", "_weights", "_samples", "_losses")

    def __init__(
        self,
        worker: Worker,
        jobs: Jobs,
        initial: torch.Tensor,
        load: Callable[[torch.Tensor], torch.Tensor] = lambda state: state,
    ) -> None:
        self._worker = worker
        self._jobs = jobs
        self._load = load
        self._workers = Correspondence(worker, torch.zeros(2, dtype=torch.float64))  # a result is (loss, steps)
        # For each busy worker: its job, the buffer for the trained model, and the receive into that buffer.
        self._running: dict[int, tuple[TrialStretch, torch.Tensor, dist.Work | None]] = {}
        self._waiting: list[int] = []  # the workers that wait for a job
        self._lost: list[TrialStretch] = []  # the jobs of dead workers, which others repeat
        self._present = set[int]()  # the living workers that have not been told to stop
        self._best = initial  # the state of the best trial so far
        self._score = (math.inf, 0)  # (loss, trial) of that state
        self._best_s = 0.0  # the run's time when that state arrived
        self._weights: dict[int, torch.Tensor] = {}  # the weights of each trial
        self._samples: dict[int, int] = {}  # the number of samples that each trial has trained on
        self._losses: dict[int, float] = {}  # the latest validation loss of each trial

    def run(self, settings: Callable[[int], dict[str, float]]) -> None:
        """Serve until all workers have left, then record the results with each trial's searched `settings(trial)`."""
        self._worker.state.track(search=self)
        for _ in self._worker.state.intervals():  # one interval lasts until the next checkpoint
            self._present = set(range(self._worker.num_workers))
            for rank in range(self._worker.num_workers):
                self._workers.expect(rank)
            while self._present:
                dead = self._workers.wait_for_death()
                if dead is None:
                    dead = self._receive_result(settings)
                if dead is not None:
                    self._present.remove(dead)
                    if dead in self._running:
                        self._lost.append(self._running.pop(dead)[0])  # keeps the job, and drops the model's buffer
                self._assign_jobs()
            self._workers.close()
        self._record_conclusions(settings)

    def _receive_result(self, settings: Callable[[int], dict[str, float]]) -> int | None:
        """Receive and record the next result. Return None, or the worker's rank if it died before its model arrived."""
        source, result = self._workers.receive()
        if source in self._running:  # a worker's first message only asks for a job
            job, weights, weights_receive = self._running[source]
            try:
                loss, steps = result.tolist()
                self._record(job, weights, weights_receive, loss, steps)
            except PeersDied as error:
                return self._workers.give_up_worker(error)
            del self._running[source]
            self._publish(settings)
        self._waiting.append(source)
        return None

    def _record(
        self, job: TrialStretch, weights: torch.Tensor, work: dist.Work | None, loss: float, steps: float
    ) -> None:
        """Record the result of a job. If it is the best one so far, its model becomes the model of the run."""
        assert work is not None  # None only for a rank outside the group
        work.wait()
        self._weights[job.trial] = weights
        self._samples[job.trial] = job.end
        self._losses[job.trial] = loss
        self._jobs.report(job, loss)
        if math.isfinite(loss) and (loss, job.trial) < self._score:
            self._best = weights
            self._score = (loss, job.trial)
            self._best_s = self._worker.timing.run_s
        self._worker.observe(self._load(self._best), job.end - job.begin, int(steps))

    def _assign_jobs(self) -> None:
        """Send jobs to the waiting workers, or tell them to stop if the search is over or a checkpoint is due."""
        while self._waiting:
            is_stopping = self._jobs.over or self._worker.state.is_due()
            if self._lost:
                job: TrialStretch | None = self._lost.pop()
            else:
                job = None if is_stopping else self._jobs.next()
            if job is None and not is_stopping:
                return  # the workers wait, since the result of a running job may lead to new jobs
            if job is None and any(map(self._workers.may_die, self._running)):
                return  # the workers wait, since one of them must repeat the job of a busy worker that dies
            worker = self._waiting.pop(0)
            if job is None:
                self._workers.send(worker, torch.tensor(STOP))
                self._present.remove(worker)
                continue
            model = torch.empty_like(self._best)
            self._running[worker] = job, model, dist.irecv(model, worker, tag=WEIGHTS)
            self._workers.send(worker, torch.tensor([job.trial, job.begin, job.end]))
            if job.begin:  # the trial continues from its last job
                self._workers.send(worker, self._weights[job.trial])
            self._workers.expect(worker)

    def _publish(self, settings: Callable[[int], dict[str, float]]) -> None:
        """Publish all results so far. Each call writes every result, so calls become rarer as trials accumulate."""
        period = max(1, len(self._losses) // 16)  # every trial up to the 31st, every second up to the 47th, and so on
        if len(self._losses) % period == 0:
            self._record_conclusions(settings)
            self._worker.progress.publish()

    def _record_conclusions(self, settings: Callable[[int], dict[str, float]]) -> None:
        """Write the results of all trials, and the settings of the best one, into the run's summary."""
        conclude = self._worker.conclude
        loss, best = self._score
        conclude("search/trials", len(self._losses))
        conclude("search/diverged", sum(not math.isfinite(loss) for loss in self._losses.values()))
        conclude("search/results", [self._describe_trial(trial, settings(trial)) for trial in sorted(self._losses)])
        if math.isfinite(loss):
            conclude("search/best_trial", best)
            conclude("search/best_loss", loss)
            conclude("search/best_time_s", self._best_s)
            for name, value in settings(best).items():
                conclude(f"search/best_{name}", value)

    def _describe_trial(self, trial: int, settings: dict[str, float]) -> dict[str, float]:
        loss = self._losses[trial]
        row = {"trial": trial, "samples": self._samples[trial], **settings}
        return row | ({"validation_loss": loss} if math.isfinite(loss) else {})
