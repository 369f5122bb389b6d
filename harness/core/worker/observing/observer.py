"""Counts one worker's samples and updates, and takes untimed snapshots of its model at the evaluation points.

A snapshot has the trainable parameters and the buffers that have changed, so frozen weights take no memory. The harness
watches the models that a rank builds, so an algorithm that knows only a flat vector still gets the right buffers.
"""

import math
import time
from bisect import bisect_left, bisect_right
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
from harness.core.worker.observing.curves import MeasuredCurves
from harness.core.worker.observing.sent_bytes import SentBytes
from harness.core.worker.observing.shards import Observed, Part, local_values, values_and_part
from harness.errors import Diverged
from harness.state.building import changed_buffers
from harness.state.evaluation_point import EvaluationPoint

CHECKS = 1000  # how often a run checks that the model is finite, evenly spaced in samples
CHECK_STEPS = 16  # the fewest steps between two checks: a check is not timed, but it slows the next step
CHECKED_PER_STEP = 2**13  # a check reads sparse tables whole, so it waits a step for each this many of their elements

_NOTHING = torch.empty(0)  # created at import, since a simulated run would charge it as an operator


class Observer:
    """Counts one worker's samples and updates, and takes a snapshot at each evaluation point (a "milestone").

    In a synchronous algorithm rank 0 reports the model; in an asynchronous one, the worker that reaches the milestone
    does. In a decentralised algorithm every worker reports its own model, and in a split model its shard. A model of
    fake tensors has no values to copy, so rank 0 only counts. In `kernels.run_all`, rank 0 observes for all workers.
    """

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        _, self._shares = program.share(place)
        self._synchronous = program.algorithm.synchronous
        self._own = program.observes_own
        # Whether every synchronous worker counts its samples, and not only rank 0.
        self._counts_all = self._own or program.evaluates_on_workers or bool(program.steering_metrics)
        self._milestones = program.milestones
        self._check_samples = max(1, program.budget_samples // CHECKS)
        table_elements = sum(program.problem.traits.shapes[name].numel() for name in program.sparse_tables)
        self._check_steps = max(CHECK_STEPS, table_elements // CHECKED_PER_STEP)
        # whether the counts depend on timing, and so must be recorded for replay
        self._decides = not (self._synchronous or program.algorithm.needs_shared_memory)
        self._counts = Decisions("counts", "observes its model", place.rank, place.interleaving, program.replay)
        # (samples, updates) so far; evaluation points reached
        self._seen = (0, 0)
        self._reached = 0
        self._fake = program.problem.is_fake
        self._program = program
        self._sum: torch.Tensor | None = None  # the sum of all parameters at the last check, on the CPU
        self._model: Observed | None = None  # the model that was observed last
        self._part: Part | None = None
        self._probes = program.probes
        self._probed = 0
        self._reported = -1  # the sample count at this worker's last milestone snapshot
        self._budget = program.budget_samples
        self._chunks = None if self._synchronous else program.in_flight
        self._unchecked = 0  # updates of this worker since its last check
        self.point = EvaluationPoint()
        self.sent = SentBytes(place, program)
        self.curves = MeasuredCurves(place, program)
        self.feedback = Feedback(program.steering_metrics, None if program.ending is None else program.ending.patience)

    def observe(self, model: Observed, samples: int, updates: int, part: Part | None) -> None:
        """Count `samples` processed in `updates` updates of `model`; see `Worker.observe`."""
        rank = self._place.rank
        if self._synchronous:
            self.sent.count_step(samples)
            self.curves.count_step(self.curves.samples, self.curves.samples + samples * self._shares)
            if rank > 0 and (self._fake or not self._counts_all):
                return
            samples *= self._shares
        if self._synchronous and rank > 0:
            before, updates_before = self._seen
        else:
            before, updates_before = self._counted(samples, updates)
        self._seen = (before + samples, updates_before + updates)
        if not self._synchronous:
            self.curves.count_step(before, before + samples)
        self._model = model
        self._part = part
        self.point.keep()
        if self._fake:
            return
        if self._chunks is not None:
            self._chunks.count(rank, samples, self._place.clock.now)
        self._take_due(before)
        self._unchecked += max(1, updates)
        is_due = self._unchecked >= self._check_steps
        if is_due and before // self._check_samples < self._seen[0] // self._check_samples:
            self._unchecked = 0
            self._check_finite()

    def count_samples_to_snapshot(self) -> float:
        """Return how many more samples the run must count until a snapshot is due; infinity if none will be."""
        counted = self._place.add("samples", 0)
        milestone = bisect_right(self._milestones, counted)
        probe = max(bisect_right(self._probes, counted), bisect_left(self._probes, self._place.probes_from))
        coming = [*self._milestones[milestone : milestone + 1], *self._probes[probe : probe + 1]]
        return min(coming, default=math.inf) - counted

    def finish(self) -> None:
        """Report this worker's final model for all milestones not reached yet; a fake model reports only its time."""
        if self._fake and self._model is not None:
            self._report_fake()
        elif self._own and self._model is not None and self._reached < len(self._milestones):
            self._snapshot(range(self._reached, len(self._milestones)), ())
            self._reached = len(self._milestones)

    def finish_early(self) -> None:
        """Report the final model of a run that has ended before its budget. All ranks have counted their last step."""
        if self._model is None:
            return
        self._chunks = None
        is_reported = self._reported == self._seen[0]
        if self._own:
            is_due = not (self._synchronous and is_reported)
        else:
            is_due = not is_reported and self._seen[0] == self._place.add("samples", 0)
        if is_due:
            self._report(len(self._milestones))

    def report_death(self, time_s: float) -> None:
        """Report that this worker has no model for the remaining points, so that they do not wait for one."""
        self._report_no_model(
            time_s, range(self._reached, len(self._milestones)), range(self._probed, len(self._probes))
        )

    def count_points(self) -> tuple[int, int]:
        """Return the numbers of milestones and of probes that this worker has passed."""
        return self._reached, self._probed

    def skip_points(self, time_s: float, samples: float) -> None:
        """Report that this worker, which left at `time_s`, has no model for the points up to these samples."""
        reached = max(self._reached, bisect_right(self._milestones, samples))
        probed = max(self._probed, bisect_right(self._probes, samples))
        needed = max(self._probed, bisect_left(self._probes, self._place.probes_from))
        self._report_no_model(time_s, range(self._reached, reached), range(needed, probed))
        self._reached = reached
        self._probed = probed

    def skip_early_end(self) -> None:
        """Report that this worker has no model for the point at which the run has ended early."""
        self._report_no_model(0.0, [len(self._milestones)], ())

    def _report_no_model(self, time_s: float, milestones: Sequence[int], probes: Sequence[int]) -> None:
        if not (milestones or probes):
            return
        absence = Observation(time_s, time.perf_counter(), *self._seen, _NOTHING, self._place.rank, has_died=True)
        absence = replace(absence, sent_bytes=self.sent.read_bytes(self._place.rank))
        for number in probes:
            self._place.report(replace(absence, milestone=number, is_probe=True))
        for number in milestones:
            self._place.report(replace(absence, milestone=number))

    def last(self) -> torch.Tensor | None:
        """Return a current copy of the model observed last; None if there is none, or it has fake tensors."""
        if self._model is None or self._fake:
            return None
        with torch.no_grad(), self.point.entered():
            return local_values(self._model).detach().to("cpu", copy=True)

    def for_checkpoint(self) -> tuple[torch.Tensor, torch.Tensor | None] | None:
        """Return this rank's flat model on the CPU and its `part`; None if the checkpoint does not need this rank's."""
        is_current = self._seen[0] == self._place.add("samples", 0) and not (self._synchronous and self._place.rank)
        if self._model is None or callable(self._part) or not (self._own or is_current):
            return None
        with torch.no_grad(), self.point.entered():
            values, part = values_and_part(self._model, self._part, self._program)
            copy = self.point.moves_weights or values.untyped_storage().nbytes() > 2 * values.nbytes
            return values.detach().to("cpu", copy=copy), None if part is None else part.cpu()

    def state_dict(self) -> dict[str, Any]:
        """Return the counts, and the evaluations that steer the run, for a checkpoint."""
        evaluations = self.feedback.evaluations
        return {"seen": self._seen} | ({"evaluations": evaluations} if evaluations else {})

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Resume from a checkpoint. Earlier milestones count as reported, since other workers will not report them."""
        counted = self._place.add("samples", 0), self._place.add("updates", 0)
        self._seen = counted if self._synchronous else state["seen"]
        self._reached = bisect_right(self._milestones, self._place.add("samples", 0))
        self._probed = bisect_right(self._probes, self._place.add("samples", 0))
        self.feedback.restore_evaluations(state.get("evaluations", {}))

    def _counted(self, samples: int, updates: int) -> tuple[int, int]:
        """Add to the run's counts and return their previous values; a replayed run gets the recorded values."""
        before = self._place.count(samples, updates, alone=self._synchronous)
        return (self._counts.decide(before[0]), self._counts.decide(before[1])) if self._decides else before

    def _take_due(self, before: int) -> None:
        """Take the snapshots that have become due since the sample count was `before`."""
        milestones = self._pass_milestones(before)
        probes = self._pass_probes(before)
        if milestones or probes:
            self._snapshot(milestones, probes)

    def _pass_milestones(self, before: int) -> Sequence[int]:
        """Return the milestones that this worker has to report. A common model is reported for the last one only."""
        reached = bisect_right(self._milestones, self._seen[0])
        first = self._reached if self._own else max(reached - 1, bisect_right(self._milestones, before))
        self._reached = max(self._reached, reached)
        return range(first, reached)

    def _pass_probes(self, before: int) -> Sequence[int]:
        """Return the probes that this worker has to report, if the runner still needs them."""
        if self._probed == len(self._probes) or self._seen[0] < self._probes[self._probed]:
            return ()
        passed = bisect_right(self._probes, self._seen[0])
        first = self._probed if self._own else max(passed - 1, bisect_right(self._probes, before))
        self._probed = passed
        return range(max(first, bisect_left(self._probes, self._place.probes_from)), passed)

    def _in_flight(self, time_s: float) -> int:
        done = 0 if self._chunks is None else self._chunks.samples(self._place.rank, time_s)
        return max(0, min(done, self._budget - self._seen[0]))

    def _report_fake(self) -> None:
        """Report the time and counts of a fake model. Synchronizing before the end would delay the host."""
        self._place.settle()
        self._place.report(Observation(self._place.clock.now(), time.perf_counter(), *self._seen, _NOTHING))

    def _check_finite(self) -> None:
        """Report a snapshot, which ends the run, if the model is no longer finite. The check is off the clock.

        On an accelerator the check does not synchronize: it reads the sum that an earlier check has computed.
        """
        with self._place.clock.paused(), torch.no_grad():
            flat = local_values(self._model)
            if self._sum is None:
                self._sum = torch.zeros((), dtype=torch.float64, pin_memory=flat.is_cuda)
            self._sum.copy_(flat.sum(), non_blocking=True)
            # the sum of finite large numbers may overflow
            is_finite = math.isfinite(self._sum.item()) or bool(torch.isfinite(flat).all())
        if not is_finite:
            self._report(bisect_right(self._milestones, self._seen[0]))

    def _report(self, milestone: int) -> None:
        self._snapshot([milestone], ())

    def _snapshot(self, milestones: Sequence[int], probes: Sequence[int]) -> None:
        """Copy the model once, and report the copy for each of these milestones and probes."""
        if milestones:
            self._reported = self._seen[0]
        self._place.settle_model()
        time_s = self._place.clock.now()
        host_s = time.perf_counter()
        samples, updates = self._seen
        member = self._place.rank if self._own else None
        with self._place.clock.paused(), torch.no_grad():
            sent_bytes = self.sent.read_bytes(member)
            assert not callable(self._part)
            is_copy = isinstance(self._model, nn.Module)
            with self.point.entered():
                values, part = values_and_part(self._model, self._part, self._program)
                parameters = values.detach().to("cpu", copy=not is_copy)
                part = None if part is None else part.cpu()
            snapshot = Observation(
                time_s,
                host_s,
                samples,
                updates,
                parameters,
                member,
                part=part,
                buffers=changed_buffers(),
                in_flight=self._in_flight(time_s),
                of_replica=self._program.algorithm.decentralised,
                sent_bytes=sent_bytes,
            )
            for milestone, probe in zip_longest(milestones, probes):
                if milestone is None:
                    self._place.report(replace(snapshot, milestone=probe, is_probe=True))
                else:
                    self._place.report(replace(snapshot, milestone=milestone, shared_probe=probe))
            if milestones:
                self._require_finite(parameters)

    def _require_finite(self, values: torch.Tensor) -> None:
        if not (values.sum().isfinite() or values.isfinite().all()):  # try the sum first, since it needs no memory
            samples = self._seen[0]
            raise Diverged(f"the model is nan or infinite after {samples} samples: lower algorithm.learning_rate")
