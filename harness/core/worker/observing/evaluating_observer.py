"""The observer for workers that evaluate their model together. It reports metrics instead of snapshots.

    all workers   step | barrier | the clock stops: [save the final model] evaluate [save] | step

Rank 0 reports for all workers. The wait at the barrier counts as run time, since the next step would have waited too.

No other process has the weights. So until a run has a checkpoint, it saves them for each row of its history, since it
may be stopped before the next.
"""

import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import override

import torch
from torch.distributed import ReduceOp

from harness.core.contract.observation import Observation
from harness.core.contract.place import Place
from harness.core.evaluation.gathering import Abandoned, Shards
from harness.core.evaluation.on_workers import Metrics, WorkerEvaluator
from harness.core.measuring.measures import FINAL_TEST, Conclusion
from harness.core.program.program import Program
from harness.core.user_logs.logged import catch_logs
from harness.core.worker.observing.observer import Observer
from harness.core.worker.observing.shards import local_values
from harness.environment.system import return_freed_memory
from harness.errors import UserError
from harness.state.buffers import Buffers
from harness.state.building import changed_buffers
from harness.state.weights import delete_weights


class EvaluatingObserver(Observer):
    """Counts one worker's samples and updates, and joins the other workers for each evaluation.

    An evaluation at a *milestone* becomes a row of the run's history. One at a *probe* only locates the target.

    Args:
        check_model: raises an error if the trained model would be wrong. It is called before the final model is saved.
    """

    def __init__(self, place: Place, program: Program, check_model: Callable[[], None]) -> None:
        super().__init__(place, program)
        folder = program.attempt.folder
        # A request to stop abandons an evaluation, unless its metrics steer the run: the checkpoint needs those.
        should_stop = (lambda: False) if folder is None or program.steering_metrics else folder.stop_file.exists
        self._evaluator = WorkerEvaluator(place, program.problem, program.seed, program.pass_size, should_stop)
        self._check_model = check_model
        self._has_ended = False  # whether the last meeting of the workers, with the final model, has begun
        self._needs_initial = not program.knows_initial_metrics  # whether the initial model remains to be evaluated

    @override
    def finish(self) -> None:
        if self._model is not None and not self._has_ended:
            milestone = None if self._reported == self.samples else self._early_end  # no model is evaluated twice
            self._meet(milestone, probe=None, is_last=True)

    @override
    def finish_early(self) -> None:
        self.finish()

    @override
    def _take_due_snapshots(self, before: int) -> None:
        reached = self._milestones.count_until(self.samples)
        milestone = reached - 1 if self._milestones.count_until(before) < reached else None
        probe = None
        if self.samples >= self._probes.next_samples:
            probe = self._probes.pass_until(self.samples)[-1]
        if milestone is not None or probe is not None:
            self._meet(milestone, probe, is_last=reached == len(self._milestones.samples))

    @override
    def _report(self, milestone: int) -> None:
        """End the run with an error if this worker's shard is not finite, which the other workers cannot see."""
        with torch.no_grad():
            self._require_finite(local_values(self._model))

    def _meet(self, milestone: int | None, probe: int | None, is_last: bool) -> None:
        """Meet the other workers, evaluate the model for a milestone or a probe (by index), and save it if final."""
        place = self._place
        if is_last:
            self._has_ended = True
            self._check_final_model()
        place.settle_model()
        place.barrier(place.num_workers)
        # The stamp is an observation with the time and the counts, but with no parameters. It gets the metrics below.
        stamp = Observation(place.clock.now(), time.perf_counter(), self.samples, self.updates, torch.empty(0))
        stamp = replace(stamp, is_probe=milestone is None)  # what metrics log at a mere probe is discarded
        with place.clock.paused(), torch.no_grad(), suppress(Abandoned):  # raised if the run is asked to stop
            if place.rank == 0:
                stamp = replace(stamp, sent_bytes=self.sent.read_bytes(member=None))  # the bytes of all ranks
            probe = None if probe is None else self._keep_if_needed(probe)
            points = (probe, True), (milestone, False)  # pairs of an index and `is_probe`
            due_points = [(number, is_probe) for number, is_probe in points if number is not None]
            if due_points or is_last:
                self._make_room()
                stamp = self._evaluate_and_save(stamp, bool(due_points), is_last)
                self._make_room()
            if place.rank == 0:
                for number, is_probe in due_points:
                    place.report(replace(stamp, milestone=number, is_probe=is_probe))
            if milestone is not None:
                self._reported = self.samples
                self._share_metrics(stamp.metrics or {})
            if is_last and self._program.tests_final_model:
                self._test_final_model()

    def _test_final_model(self) -> None:
        """Evaluate the model on the whole test set, for the summary."""
        with self.point.entered(), catch_logs():  # the last row has logged this model's pictures
            shards, buffers, _ = self._collect_run_model()
            result = self._evaluator.test_final_model(shards, buffers)
        if self._place.rank == 0:
            self._place.measures[FINAL_TEST] = Conclusion(result)

    def _check_final_model(self) -> None:
        """Refuse a model that has been trained wrongly, and delete the weights that earlier evaluations have saved."""
        try:
            self._check_model()
        except UserError:
            if self._program.weights_folder is not None and self._program.attempt.start is None:
                delete_weights(Path(self._program.weights_folder))
            raise

    def _share_metrics(self, metrics: Mapping[str, float]) -> None:
        """Give all workers rank 0's values of the metrics that steer the run."""
        names = self._program.steering_metrics
        if not names:
            return
        values = torch.zeros(len(names), dtype=torch.float64)
        if self._place.rank == 0:
            values = torch.tensor([metrics.get(name, math.nan) for name in names], dtype=torch.float64)
        self._place.all_reduce_aside(values, ReduceOp.SUM)
        self.feedback.add_evaluation(self.samples, dict(zip(names, values.tolist(), strict=True)))

    def _keep_if_needed(self, probe: int) -> int | None:
        """Return the probe, or None if the runner does not need it.

        An all-reduce makes the workers agree, since the runner's decision reaches them at different times.
        """
        needed_from = torch.tensor([self._place.probes_from], dtype=torch.float64)
        self._place.all_reduce_aside(needed_from, ReduceOp.MAX)
        if float(needed_from) == math.inf:  # the runner needs no further probe
            self._probes.pass_until(math.inf)
        return probe if self._probes.samples[probe] >= float(needed_from) else None

    def _evaluate_and_save(self, stamp: Observation, needs_metrics: bool, is_last: bool) -> Observation:
        """Save the model if that is due. Return `stamp`, which has the time and the counts, with any needed metrics."""
        if is_last:
            self._save_model()  # first, so that a metric that fails loses no weights
        if not needs_metrics:
            return stamp
        if self._needs_initial:  # a metric may keep state, so it must see the initial model before any other
            self._make_room()
            with catch_logs(self._program.logs_folder, 0):
                stamp = replace(stamp, initial_metrics=self._evaluator.initial_metrics(is_last))
            self._make_room()
        with self.point.entered():
            shards, buffers, consensus_metrics = self._collect_run_model()
            with catch_logs(self._program.logs_folder, None if stamp.is_probe else stamp.samples):
                stamp = replace(stamp, metrics=self._evaluator.metrics(shards, buffers, is_last) | consensus_metrics)
        self._needs_initial = False
        if not is_last and not stamp.is_probe and not self._has_checkpoint():
            del shards  # they may be a copy
            self._save_model()  # only now, so that the file is always that of the last row
        return stamp

    def _has_checkpoint(self) -> bool:
        """Return whether rank 0 finds a checkpoint. The workers must agree, and other hosts may see files later."""
        attempt = self._program.attempt
        if attempt.folder is None:
            return False
        finders = torch.tensor([self._place.rank == 0 and attempt.has_checkpoint()], dtype=torch.float64)
        self._place.all_reduce_aside(finders, ReduceOp.SUM)
        return bool(finders)

    def _save_model(self) -> None:
        """Write the run's model, if the run saves its weights."""
        if self._program.weights_folder is None:
            return
        with self.point.entered():
            shards, buffers, _ = self._collect_run_model()
            self._evaluator.save(shards, buffers, Path(self._program.weights_folder))

    def _make_room(self) -> None:
        """Return freed memory to the system, since steps and evaluations cannot reuse each other's tensors."""
        if self._program.problem.is_large:
            return_freed_memory()

    def _collect_run_model(self) -> tuple[Shards, Buffers, Metrics]:
        """Return this worker's shards of the run's model, the buffers, and the consensus distance of any replicas."""
        algorithm = self._program.algorithm
        evaluator = self._evaluator
        vector = local_values(self._model).detach()
        self._require_finite(vector)
        # A callable `_part` is the algorithm's function that splits its shard into pieces of named parameters.
        shards = self._part(vector) if callable(self._part) else evaluator.whole_shards(vector)
        gives_buffers = self._own or self._place.rank == 0  # of a model that all workers have, only rank 0 gives them
        changed = changed_buffers().get(self._program.seed, {}) if gives_buffers else {}
        shards, consensus_metrics = evaluator.averaged(shards) if algorithm.decentralised else (shards, {})
        can_differ = algorithm.known_settings.evaluate != "outer"  # outer weights are equal on all workers
        buffers = evaluator.buffers(changed, algorithm.decentralised, self.shard_size)
        return shards, buffers, consensus_metrics if can_differ else {}
