"""Counts one worker's samples and updates, and takes untimed snapshots of its model at the evaluation points.

A snapshot has the trainable parameters and the buffers that have changed, so frozen weights take no memory. The harness
watches the models that a rank builds, so an algorithm that knows only a flat vector still gets the right buffers.

A "milestone" is an evaluation point of the history. A "probe" is an evaluation point that only serves to locate the
target. The run's counts are atomic counters, which `place.add(name, 0)` reads.
"""

import math
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import zip_longest
from typing import Any

import torch
from torch import nn

from harness.core.contract.interleaving import Decisions
from harness.core.contract.observation import Observation
from harness.core.contract.place import Place
from harness.core.program.feedback import Feedback
from harness.core.program.program import Program
from harness.core.worker.observing.curves import MeasuredCurves, build_curves
from harness.core.worker.observing.finite_check import FiniteCheck
from harness.core.worker.observing.points import Points
from harness.core.worker.observing.sent_bytes import SentBytes, build_note_sender
from harness.core.worker.observing.shards import Observed, Part, local_values, values_and_part
from harness.errors import Diverged, UserError
from harness.state.building import changed_buffers
from harness.state.evaluation_point import EvaluationPoint

NO_PARAMETERS = torch.empty(0)  # created at import, since a simulated run would charge it as an operator


class Observer:
    """Counts one worker's samples and updates, and takes a snapshot at each milestone and probe.

    In a synchronous algorithm rank 0 reports the model; in an asynchronous one, the worker that reaches the milestone
    does. In a decentralised algorithm every worker reports its own model, and in a split model its shard. In
    `kernels.run_all`, rank 0 observes for all workers. If the statistics of synchronous workers are pooled, the other
    workers add snapshots without parameters to that of rank 0.

    The counts and the model are always those of the same step: the last one that this worker has counted.

    Args:
        curves: adds up the values of `worker.measure`; by default those of `build_curves`.

    Attributes:
        samples: the samples of all workers after that step.
        updates: the updates of all workers after that step.
        shard_size: the weight of this worker's statistics; see `Observation`.
    """

    def __init__(self, place: Place, program: Program, curves: MeasuredCurves | None = None) -> None:
        self._place = place
        self._program = program
        _, self._shares = program.share(place)  # the number of batches in one step of all workers
        self._synchronous = program.algorithm.synchronous
        is_pooled = program.pools_statistics and place.rank < program.workers(place.num_workers)
        # whether each worker reports a model, a shard or statistics of its own
        self._own = program.observes_own or (is_pooled and self._synchronous)
        self._has_only_statistics = self._own and not program.observes_own and place.rank > 0
        self.shard_size = program.count_shard_samples(place) if is_pooled and self._own else None
        # Rank 0 counts for all synchronous workers. The others keep a private count if they must know the points too.
        self._follows_rank_0 = self._synchronous and place.rank > 0
        self._needs_points = self._own or program.evaluates_on_workers or bool(program.steering_metrics)
        # whether the counts depend on timing, and so must be recorded for replay
        self._decides = not (self._synchronous or program.algorithm.needs_shared_memory)
        self._counts = Decisions("counts", "observes its model", place.rank, place.interleaving, program.replay)
        self._milestones = Points(program.milestones, reports_all=self._own)
        self._probes = Points(program.probes, reports_all=self._own)
        self._finite_check = FiniteCheck(program)
        self._chunks = None if self._synchronous else program.in_flight  # the running calls of native kernels
        self.point = EvaluationPoint()  # inside `entered`, optimizers swap in the weights that are to be evaluated
        self.sent = SentBytes(place, program)
        self._note_sender = build_note_sender(place, program, self.sent)
        self.curves = curves or build_curves(place, program)
        self.feedback = Feedback(program.steering_metrics, None if program.ending is None else program.ending.patience)

        self.samples = 0
        self.updates = 0
        self._model: Observed | None = None  # this and `_part` are the arguments of the last counted `observe`
        self._part: Part | None = None
        self._reported = -1  # the sample count at this worker's last milestone snapshot

    def observe(self, model: Observed, samples: int, updates: int, part: Part | None) -> None:
        """Count `samples` processed in `updates` updates of `model`; see `Worker.observe`."""
        if self._synchronous:
            samples *= self._shares  # this worker's step stands for that of all workers
            if self._note_sender is not None:
                self._note_sender.count_step(samples)
            self.curves.count_step(self.curves.samples, self.curves.samples + samples)
            if self._follows_rank_0 and not self._needs_points:
                return  # rank 0 does the rest for all
            before = self._count_step(model, samples, updates, part)
        else:
            before = self._count_step(model, samples, updates, part)
            self.curves.count_step(before, self.samples)

        self.point.keep()
        if self._chunks is not None:
            self._chunks.count(self._place.rank, samples, self._place.clock.now)
        self._take_due_snapshots(before)
        if not self._has_only_statistics and self._finite_check.count_step(before, self.samples, updates):
            self._check_finite()

    def count_samples_to_snapshot(self) -> float:
        """Return how many more samples the run must count until a snapshot is due; infinity if none will be."""
        counted = self._place.add("samples", 0)
        milestone = self._milestones.count_until(counted)  # the next one's index; its slice is empty if none remains
        probe = max(self._probes.count_until(counted), self._count_unneeded_probes())
        coming = [*self._milestones.samples[milestone : milestone + 1], *self._probes.samples[probe : probe + 1]]
        return min(coming, default=math.inf) - counted

    def send_last_note(self) -> None:
        """Send the bytes of this worker's last step, if it sends such notes."""
        if self._note_sender is not None:
            self._note_sender.finish()

    def finish(self) -> None:
        """Report this worker's final model for all milestones not reached yet, if it has a model of its own."""
        remaining = self._milestones.list_remaining()
        if self._own and self._model is not None and remaining:
            self._snapshot(remaining, ())
            self._milestones.pass_until(math.inf)

    def finish_early(self) -> None:
        """Report the final model of a run that has ended before its budget. All ranks have counted their last step."""
        if self._model is None:
            return
        self._chunks = None  # so no sample is in flight
        is_reported = self._reported == self.samples
        if self._own:
            is_due = not (self._synchronous and is_reported)
        else:  # the common model is reported by the worker that has counted the run's last step
            is_due = not is_reported and self.samples == self._place.add("samples", 0)
        if is_due:
            self._report(self._early_end)

    def finish_rounds(self) -> None:
        """Report a server's model after the last whole round, which need not end at the budget."""
        self.finish_early()

    def report_death(self, time_s: float) -> None:
        """Report that this worker has no model for the remaining points, so that they do not wait for one."""
        self._report_no_model(time_s, self._milestones.list_remaining(), self._probes.list_remaining())

    def count_points(self) -> tuple[int, int]:
        """Return the numbers of milestones and of probes that this worker has passed."""
        return self._milestones.num_passed, self._probes.num_passed

    def skip_points(self, time_s: float, samples: float) -> None:
        """Report that this worker, which left at `time_s`, has no model for the points up to these samples."""
        milestones = self._milestones.pass_until(samples)
        probes = self._drop_unneeded(self._probes.pass_until(samples))
        self._report_no_model(time_s, milestones, probes)

    def skip_early_end(self) -> None:
        """Report that this worker has no model for the point at which the run has ended early."""
        self._report_no_model(0.0, [self._early_end], ())

    def last(self) -> torch.Tensor | None:
        """Return a current copy of the model observed last; None if there is none."""
        if self._model is None:
            return None
        with torch.no_grad(), self.point.entered():
            return local_values(self._model).detach().to("cpu", copy=True)

    def for_checkpoint(self) -> tuple[torch.Tensor, torch.Tensor | None] | None:
        """Return this rank's flat model on the CPU and its `part`; None if the checkpoint does not need this rank's."""
        if self._has_only_statistics:
            return NO_PARAMETERS, None
        is_current = self.samples == self._place.add("samples", 0) and not self._follows_rank_0
        is_needed = self._own or is_current
        if self._model is None or callable(self._part) or not is_needed:
            return None
        with torch.no_grad(), self.point.entered():
            values, part = values_and_part(self._model, self._part, self._program)
            is_small_view = values.untyped_storage().nbytes() > 2 * values.nbytes  # of a much larger storage
            must_copy = self.point.moves_weights or is_small_view  # moved weights are moved back after this block
            return values.detach().to("cpu", copy=must_copy), None if part is None else part.cpu()

    def state_dict(self) -> dict[str, Any]:
        """Return the counts, and the evaluations that steer the run, for a checkpoint."""
        state: dict[str, Any] = {"seen": (self.samples, self.updates)}
        if evaluations := self.feedback.evaluations:
            state["evaluations"] = evaluations
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Resume from a checkpoint. Earlier milestones count as reported, since other workers will not report them."""
        counted = self._place.add("samples", 0), self._place.add("updates", 0)  # the counts of the whole run
        self.samples, self.updates = counted if self._synchronous else state["seen"]
        self._milestones.pass_until(self._place.add("samples", 0))
        self._probes.pass_until(self._place.add("samples", 0))
        self.feedback.restore_evaluations(state.get("evaluations", {}))

    @property
    def _early_end(self) -> int:
        """The index of the point at which a run ends early. It follows those of all milestones."""
        return len(self._milestones.samples)

    def _count_step(self, model: Observed, samples: int, updates: int, part: Part | None) -> int:
        """Add a step to the run's counts, and return the samples before it. A replayed run gets the recorded counts."""
        if self._follows_rank_0:
            samples_before = self.samples
            updates_before = self.updates
        else:
            samples_before, updates_before = self._place.count(samples, updates, alone=self._synchronous)
        if self._decides:
            samples_before = self._counts.decide(samples_before)
            updates_before = self._counts.decide(updates_before)
        self.samples = samples_before + samples
        self.updates = updates_before + updates
        self._model = model
        self._part = part
        return samples_before

    def _take_due_snapshots(self, before: int) -> None:
        """Take the snapshots that have become due since the sample count was `before`."""
        milestones: Sequence[int] = ()
        if self.samples >= self._milestones.next_samples:
            milestones = self._milestones.pass_step(before, self.samples)
        probes = self._pass_probes(before)
        if milestones or probes:
            self._snapshot(milestones, probes)

    def _pass_probes(self, before: int) -> Sequence[int]:
        """Return the probes that this worker has to report, if the runner still needs them."""
        if self.samples < self._probes.next_samples:
            return ()
        return self._drop_unneeded(self._probes.pass_step(before, self.samples))

    def _drop_unneeded(self, probes: range) -> range:
        return range(max(probes.start, self._count_unneeded_probes()), probes.stop)

    def _count_unneeded_probes(self) -> int:
        """Return the number of initial probes that the runner no longer needs to locate the target."""
        return self._probes.count_before(self._place.probes_from)

    def _estimate_in_flight(self, time_s: float) -> int:
        """Estimate the samples that other workers have processed in native kernels, and have not counted yet."""
        in_flight = 0 if self._chunks is None else self._chunks.samples(self._place.rank, time_s)
        return max(0, min(in_flight, self._program.budget_samples - self.samples))

    def _check_finite(self) -> None:
        """Report a snapshot, which ends the run, if the model is no longer finite. The check is off the clock."""
        with self._place.clock.paused(), torch.no_grad():
            is_finite = self._finite_check.is_finite(self._model)
        if not is_finite:
            self._report(self._milestones.count_until(self.samples))

    def _report_no_model(self, time_s: float, milestones: Sequence[int], probes: Sequence[int]) -> None:
        """Report an observation without parameters for each of these points, so that none waits for this worker."""
        if not (milestones or probes):
            return
        rank = self._place.rank
        absence = Observation(time_s, time.perf_counter(), self.samples, self.updates, NO_PARAMETERS, rank)
        absence = replace(absence, has_died=True, sent_bytes=self.sent.read_bytes(rank))
        for number in probes:
            self._place.report(replace(absence, milestone=number, is_probe=True))
        for number in milestones:
            self._place.report(replace(absence, milestone=number))

    def _report(self, milestone: int) -> None:
        self._snapshot([milestone], ())

    def _snapshot(self, milestones: Sequence[int], probes: Sequence[int]) -> None:
        """Copy the model once, and report the copy for each of these milestones and probes."""
        if milestones:
            self._reported = self.samples
        self._place.settle_model()
        time_s = self._place.clock.now()
        host_s = time.perf_counter()
        member = self._place.rank if self._own else None
        with self._place.clock.paused(), torch.no_grad():
            sent_bytes = self.sent.read_bytes(member)
            parameters, part = (NO_PARAMETERS, None) if self._has_only_statistics else self._copy_parameters()
            buffers = changed_buffers()
            for of_model in buffers.values():
                _refuse_late_buffers(self._program.constant_buffers.intersection(of_model))
            snapshot = Observation(
                time_s,
                host_s,
                self.samples,
                self.updates,
                parameters,
                member,
                part=part,
                buffers=buffers,
                in_flight=self._estimate_in_flight(time_s),
                of_replica=self._program.algorithm.decentralised,
                sent_bytes=sent_bytes,
                shard_size=self.shard_size,
                statistics=self._program.problem.traits.statistics if any(buffers.values()) else {},
            )
            # One report serves a milestone and a probe together. Probes that are left over get reports of their own.
            for milestone, probe in zip_longest(milestones, probes):
                if milestone is None:
                    self._place.report(replace(snapshot, milestone=probe, is_probe=True))
                else:
                    self._place.report(replace(snapshot, milestone=milestone, shared_probe=probe))
            if milestones:
                self._require_finite(parameters)

    def _copy_parameters(self) -> tuple[torch.Tensor, torch.Tensor | None]:
        """Return a copy of the observed values on the CPU, and their indices in the flat model if they are a shard."""
        assert not callable(self._part)
        is_copy = isinstance(self._model, nn.Module)  # joining a module's parameters copies them
        with self.point.entered():
            values, part = values_and_part(self._model, self._part, self._program)
            return values.detach().to("cpu", copy=not is_copy), None if part is None else part.cpu()

    def _require_finite(self, values: torch.Tensor) -> None:
        if not (values.sum().isfinite() or values.isfinite().all()):  # try the sum first, since it needs no memory
            raise Diverged(f"the model is nan or infinite after {self.samples} samples: lower algorithm.learning_rate")


def _refuse_late_buffers(names: frozenset[str]) -> None:
    if names:
        cause = f"the workers' data differ, and training has begun to change the buffer {min(names)}"
        pool = "list those to average, as in '++problem.pooled_buffers=[NAME,[MEAN,VARIANCE]]'"
        raise UserError(f"{cause}: {pool}, or set '++problem.pooled_buffers=[]' to take those of one worker")
