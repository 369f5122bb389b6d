"""Keeps the problem of a process's last trial, so that the next trial loads no data and repeats no dry run."""

from dataclasses import replace

from harness.problems.base import Problem
from harness.runner.setup import Setup

_last: list[tuple[object, Problem]] = []  # at most one problem, and the settings that it was built for


def reuse_last_problem(setup: Setup) -> Setup:
    """Return an unchecked setup with the last trial's problem if that is the same, and keep its problem otherwise."""
    device = setup.hardware.device_for_dry_runs()
    settings = setup.problem, setup.settings.weights, setup.settings.target, device
    if not any(settings == last_settings for last_settings, _ in _last):
        _last[:] = [(settings, setup.problem.for_workers_on(device))]
    [(_, problem)] = _last
    return replace(setup, problem=problem)


def forget_last_problem() -> None:
    """Drop the problem, since the user's code or data may change before this process's next tuning."""
    _last.clear()
