"""Builds the parts of a worker that depend on each other, and chooses the variant of each once."""

from typing import NamedTuple

from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.core.worker.observing.chunk_observer import ChunkObserver
from harness.core.worker.observing.evaluating_observer import EvaluatingObserver
from harness.core.worker.observing.model_watch import ModelWatch
from harness.core.worker.observing.observer import Observer
from harness.core.worker.observing.waiting_observer import WaitingObserver
from harness.core.worker.samples.index_sampler import IndexSampler
from harness.core.worker.samples.presence import Presence, build_presence
from harness.core.worker.samples.sampler import Sampler
from harness.core.worker.saving.state import State


class Parts(NamedTuple):
    """The parts of one worker. Each uses only those before it."""

    watch: ModelWatch
    observer: Observer
    state: State
    presence: Presence
    sampler: Sampler


def build_parts(place: Place, program: Program) -> Parts:
    """Return the parts of a worker that trains a model."""
    watch = ModelWatch(place, program)
    observer = _build_observer(place, program, watch)
    state = State(place, program, observer)
    presence = build_presence(place, program, state, observer)
    sampler = Sampler(place, program, state, watch, IndexSampler(place, program, presence))
    return Parts(watch, observer, state, presence, sampler)


def _build_observer(place: Place, program: Program, watch: ModelWatch) -> Observer:
    if program.evaluates_on_workers:
        return EvaluatingObserver(place, program, watch.finish)
    if program.steering_metrics:
        return WaitingObserver(place, program)
    if program.chunk_growth is not None and not program.observes_own:
        return ChunkObserver(place, program)
    return Observer(place, program)
