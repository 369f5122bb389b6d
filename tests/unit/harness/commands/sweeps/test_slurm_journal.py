"""What Slurm's answers mean for the jobs in a journal."""

from dataclasses import replace
from pathlib import Path

import pytest

from harness.commands.slurm import states
from harness.commands.sweeps import journal
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.slurm_journal import settle_sweep

QUEUED = EndedJob(0, "seed=0", ".", "queued", 0.0, "", "7_0")


@pytest.mark.parametrize(
    ("status", "squeue", "sacct", "result"),
    [
        ("queued", ["7_0|PENDING|Resources"], [], None),
        ("failed", ["7_0|PENDING|BeginTime"], [], None),
        ("interrupted", ["7_0|TIMEOUT|TimeLimit"], [], "is lost: TIMEOUT (TimeLimit)"),
        ("queued", [], ["JobID|State", "7_0|OUT_OF_MEMORY", "7_0.0|FAILED"], "is lost: OUT_OF_MEMORY"),
        ("queued", [], ["JobID|State", "7_0|RUNNING"], None),
        ("queued", [], ["JobID|State", "7_[0-2%3]|PENDING"], None),
        ("queued", [], ["7_0|CANCELLED by 5", "7_[1-2%3]|PENDING"], "is lost: CANCELLED by 5"),
        ("queued", ["7_0|CANCELLED|Dependency"], [], "is lost: CANCELLED"),
        ("queued", [], [], "is lost: no longer in the queue"),
        ("failed", ["7_0|NODE_FAIL|None"], [], "is lost: NODE_FAIL; its reason"),
    ],
)
def test_a_job_has_failed_only_once_slurm_has_ended_it(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    status: journal.Status,
    squeue: list,
    sacct: list,
    result: str | None,
) -> None:
    monkeypatch.setattr(states, "_call", lambda name, *_: squeue if name == "squeue" else sacct)
    journal.add(tmp_path, replace(QUEUED, status=status, result="its reason"))
    assert settle_sweep(tmp_path) == ([] if result else ["7_0"])
    job = journal.read(tmp_path)[0]
    assert job.is_open == (result is None) and job.result.endswith(result or "its reason")


def test_the_line_of_a_lost_job_names_its_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(states, "_call", lambda *_: ["7_0|FAILED|None"])
    log = Path(".submitit/7_0/7_0_0_log.err")
    (tmp_path / log.parent).mkdir(parents=True)
    (tmp_path / log).touch()
    journal.add(tmp_path, QUEUED)
    settle_sweep(tmp_path)
    assert str(log) in journal.read(tmp_path)[0].result


def test_no_job_is_lost_because_slurm_does_not_answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    journal.add(tmp_path, QUEUED)
    with pytest.raises(states.NoAnswer, match="squeue"):
        settle_sweep(tmp_path)
    assert journal.read(tmp_path) == {0: QUEUED}


def test_a_job_that_ends_before_its_submission_is_written_stays_finished(tmp_path: Path) -> None:
    journal.add(tmp_path, replace(QUEUED, status="finished"))
    journal.add(tmp_path, QUEUED)
    assert journal.read(tmp_path)[0].status == "finished"


@pytest.mark.parametrize("is_the_owners", [True, False])
def test_no_job_is_lost_because_it_is_a_colleagues(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_the_owners: bool
) -> None:
    filters = []

    def answer(*command: str) -> list[str]:
        filters.append([word for word in command if word.startswith("--user")])
        return ["7_0|PENDING|None"] if is_the_owners or not filters[-1] else []

    monkeypatch.setattr(states, "_call", answer)
    journal.add(tmp_path, QUEUED)
    assert settle_sweep(tmp_path) == ["7_0"]
    assert filters[0] == [f"--user={tmp_path.stat().st_uid}"] and len(filters) == (1 if is_the_owners else 2)
