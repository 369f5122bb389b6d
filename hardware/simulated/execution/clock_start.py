"""Starts the run's clock once the set-up of all simulated ranks has ended.

The engine's time goes on. The run's clock counts from `Engine.origin_s`, and so do deaths, faults, slowdowns and
changes of links.
"""

from collections.abc import Callable
from math import inf

import simpy

from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine


class ClockStart:
    """The barrier at the end of the set-up.

    Attributes:
        schedules: functions that schedule deaths, faults and the like anew, given the engine's time at the run's 0.
        started: happens when the set-up has ended, or when it is decided that the set-up counts as run time.
        setup_s: the length of the set-up; None unless it was taken off the clock.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.schedules: list[Callable[[float], None]] = [self._schedule_deaths]
        self._lifetimes_s = engine.deaths  # the times of deaths on the run's clock, by rank
        self.started = Signal()
        self.setup_s: float | None = None
        self._arrivals = 0
        self._alarm: simpy.Event | None = None  # starts the clock, unless another rank arrives first

    def hold_events(self) -> None:
        """Let no timed event happen until the clock starts."""
        if not self.started.happened and self._engine.held_until is None:
            self._engine.held_until = self.started
            self._schedule_events(inf)  # events that count from infinity never come

    def wait_for_ranks(self, num_ranks: int, is_counted: bool, patience_s: float) -> None:
        """Wait for the set-up of `num_ranks` ranks, but give up once no rank has arrived for `patience_s`.

        A caller that is not one of these ranks waits too, and passes False for `is_counted`.
        """
        engine = self._engine
        engine.sync()
        if self.started.happened:
            return
        if is_counted:
            self._arrivals += 1
        self._cancel_alarm()
        # The last rank sets an alarm for now and waits like the others, so that all continue in the order of ranks.
        self._alarm = engine.env.timeout(0.0 if self._arrivals == num_ranks else patience_s)
        self._alarm.callbacks.append(lambda _: self.start_clock(engine.env.now))
        engine.wait(self.started, "the set-up of the other ranks")

    def start_clock(self, setup_s: float | None) -> None:
        """Let the run's clock count from `setup_s`, or from 0 if that is None. Only the first call has an effect."""
        if self.started.happened:
            return
        self._cancel_alarm()
        self.setup_s = setup_s
        self._engine.origin_s = setup_s or 0.0
        self._engine.held_until = None
        self._schedule_events(self._engine.origin_s)
        self._engine.happen(self.started)

    def _schedule_events(self, origin_s: float) -> None:
        for schedule in self.schedules:
            schedule(origin_s)

    def _schedule_deaths(self, origin_s: float) -> None:
        """Count the times of deaths from `origin_s`. A rank that has died already keeps its time."""
        engine = self._engine
        engine.deaths = {rank: engine.died.get(rank, origin_s + time_s) for rank, time_s in self._lifetimes_s.items()}
        for activity in engine.activities:
            engine.schedule_death(activity)

    def _cancel_alarm(self) -> None:
        if self._alarm is not None:
            self._engine.env.cancel(self._alarm)
