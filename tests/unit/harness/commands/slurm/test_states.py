"""What is asked of Slurm's commands, and how often."""

import subprocess
from itertools import islice
from types import SimpleNamespace

import pytest

from harness.commands.slurm import states


def test_questions_are_about_the_users_jobs_and_ignore_the_filters_of_a_profile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls = {}

    def run(command: list[str], env: dict[str, str], **_: object) -> subprocess.CompletedProcess:
        calls.setdefault(command[0], command)
        assert "SLURM_CLUSTERS" in env and not env.keys() & {"SQUEUE_PARTITION", "SCANCEL_PARTITION"}
        return subprocess.CompletedProcess(command, 0, "", "")

    for name in ("SQUEUE_PARTITION", "SCANCEL_PARTITION", "SLURM_CLUSTERS"):
        monkeypatch.setenv(name, "gpu")
    monkeypatch.setattr(subprocess, "run", run)
    states.ask_states(["7_0", "8"], 5)
    states.cancel_jobs(["8"])
    assert "--user=5" in calls["squeue"] and "--clusters=gpu" in calls["sacct"] and "scancel" in calls


@pytest.mark.parametrize(
    ("have_ended", "pauses_s"), [(False, [1, 2, 4, 8, 16, 30, 30]), (True, [0.1, 0.2, 0.4, 0.8, 1.6, 3, 3])]
)
def test_pauses_grow_and_are_cut_short_once_the_jobs_have_ended(
    monkeypatch: pytest.MonkeyPatch, have_ended: bool, pauses_s: list[float]
) -> None:
    slept: list[float] = []

    def measure_pause() -> float:
        pause_s = sum(slept)
        slept.clear()
        return pause_s

    monkeypatch.setattr(states, "time", SimpleNamespace(sleep=slept.append))
    assert [*islice(states.keep_asking(measure_pause, lambda: have_ended), 1, 8)] == pytest.approx(pauses_s)
