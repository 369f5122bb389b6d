"""An undecided contest gets a command that adds seeds, and keeps all jobs of its sweep."""

import shlex

from trained_runs import curve, keep_command, write_trained

import twinclock
from harness.commands.sweeps import journal
from harness.commands.sweeps.saved import SavedJob, save_sweep

NEEDS = {"a": 2.0, "b": 2.1}


def write_sweep(folder, seeds, typed):
    jobs = []
    for name, needs in NEEDS.items():
        for seed in seeds:
            job = f"{len(jobs)}-{name}-s{seed}"
            write_trained(folder / job, name, curve(needs), seed=seed)
            jobs.append(SavedJob([f"algorithm={name}", *([f"seed={seed}"] if typed else [])], job))
    save_sweep(folder, ["-m", "--config-dir", "study", "algorithm=a,b", *typed, "hydra.sweeper.n_jobs=1"], jobs)


def read_arguments(*folders):
    (command,) = twinclock.compare(*folders).winners["seeds_command"]
    words = shlex.split(command)
    added = ", ".join(f'"{word}"' for word in words if word.startswith(("seed=", "+hydra.", "resume=")))
    assert f"twinclock.sweep with the same arguments and {added}" in repr(twinclock.compare(*folders))
    return words[words.index("-m") :]


def test_a_sweep_without_seeds_gets_five(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_sweep(tmp_path / "my sweep", [0], typed=[])
    assert read_arguments("my sweep") == ["-m", "algorithm=a,b", "seed=0,1,2,3,4", "resume=my sweep"]


def test_the_seeds_of_jobs_that_are_not_compared_stay_in_the_sweep(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_sweep(tmp_path / "jobs", [1, 7, 7], typed=["seed=1,7,7"])
    assert read_arguments("jobs/*-s1")[2] == "seed=1,7,7,0,2,3"


def test_single_runs_get_their_own_commands_with_the_new_seeds(tmp_path):
    for name, needs in NEEDS.items():
        keep_command(write_trained(tmp_path / name, name, curve(needs), seed=2), f"algorithm={name}", "seed=2")
    (command,) = twinclock.compare(tmp_path).winners["seeds_command"]
    first, second = command.split(" && ")
    assert first.endswith("-m algorithm=a seed=0,1,3,4") and second.endswith("-m algorithm=b seed=0,1,3,4")


def test_a_method_that_has_lost_gets_no_more_seeds_and_the_others_tell_the_time(tmp_path, monkeypatch):
    monkeypatch.setitem(NEEDS, "c", 6.0)
    write_sweep(tmp_path, [0], typed=[])
    for number, name in enumerate(NEEDS):
        journal.add(tmp_path, journal.EndedJob(number, name, f"{number}-{name}-s0", "finished", 30.0, ""))
    assert "+hydra.sweeper.only_like=[0,1]" in read_arguments(tmp_path)
    assert "run about 5 seeds in all, which takes about 4 minutes: " in repr(twinclock.compare(tmp_path))
