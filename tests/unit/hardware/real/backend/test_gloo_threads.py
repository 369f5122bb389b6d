"""gloo's threads do not interrupt a worker that has its core for itself, and may where other programs keep it busy."""

import os
import threading
from pathlib import Path

import pytest
import torch.distributed as dist

from hardware.real.backend import gloo_threads
from hardware.real.backend.gloo_threads import NAMES
from tests.support.toys import wait_until

pytestmark = pytest.mark.linux("its scheduling policies")


@pytest.fixture
def group():
    """A gloo group of this process alone, whose threads torch names as it does in every group."""
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    yield
    dist.destroy_process_group()


def placed():
    tasks = [each for each in Path("/proc/self/task").iterdir() if (each / "comm").read_text()[:-1] in NAMES]
    ids = [int(task.name) for task in tasks]
    return {(os.sched_getscheduler(each), tuple(sorted(os.sched_getaffinity(each)))) for each in ids}


def test_gloo_threads_are_found_and_get_the_scheduling_policy_and_the_cores(group):
    cpus = os.sched_getaffinity(0)
    wait_until(lambda: gloo_threads.place(os.SCHED_BATCH, {min(cpus)}) > len(NAMES))  # threads name themselves
    assert placed() == {(os.SCHED_BATCH, (min(cpus),))}
    gloo_threads.place(os.SCHED_OTHER, cpus)
    assert placed() == {(os.SCHED_OTHER, tuple(sorted(cpus)))}


def test_workers_that_share_a_core_do_not_count_as_other_programs(group):
    before = threading.active_count()
    gloo_threads.keep_quiet(os.sched_getaffinity(0), shared=True)
    assert threading.active_count() == before  # nothing adapts the policy


def test_gloo_threads_of_a_later_group_get_the_same_policy_and_cores(group, monkeypatch):
    arranged = os.SCHED_BATCH, {min(os.sched_getaffinity(0))}
    monkeypatch.setattr(gloo_threads, "_arranged", arranged)
    monkeypatch.setattr(gloo_threads, "_released", threading.Event())
    wait_until(lambda: gloo_threads.arrange_new() or placed() == {(arranged[0], tuple(arranged[1]))})


@pytest.mark.parametrize(("busy_s", "own_s", "others"), [(1.0, 0.9, False), (1.0, 0.5, True), (0.1, 0.0, False)])
def test_other_programs_count_as_busy_if_they_take_much_of_the_core(busy_s, own_s, others):
    assert gloo_threads.are_others_busy(passed_s=1.0, busy_s=busy_s, own_s=own_s) == others


def test_the_busy_time_of_a_core_includes_all_programs_on_it():
    before = gloo_threads.busy_s({0}), gloo_threads.busy_s(os.sched_getaffinity(0))
    assert 0 < before[0] <= gloo_threads.busy_s({0})
    assert before[1] <= gloo_threads.busy_s(os.sched_getaffinity(0))


def test_worker_and_threads_leave_a_crowded_core_and_come_back(group, monkeypatch):
    everywhere, own = os.sched_getaffinity(0), {min(os.sched_getaffinity(0))}
    monkeypatch.setattr(gloo_threads, "LOOK_EVERY_S", 0.01)
    os.sched_setaffinity(0, own)
    try:
        for is_crowded, policy, cpus in ((True, os.SCHED_OTHER, everywhere), (False, os.SCHED_BATCH, own)):
            monkeypatch.setattr(gloo_threads, "are_others_busy", lambda *seconds, found=is_crowded: found)
            if is_crowded:
                gloo_threads.keep_quiet(everywhere)
            wait_until(lambda cpus=cpus: os.sched_getaffinity(0) == cpus)
            wait_until(lambda policy=policy, cpus=cpus: placed() == {(policy, tuple(sorted(cpus)))})
    finally:
        gloo_threads.release()
        wait_until(lambda: "twinclock_gloo" not in [thread.name for thread in threading.enumerate()])
        os.sched_setaffinity(0, everywhere)


def test_evaluation_during_a_pause_does_not_count_as_another_program(monkeypatch):
    looks, judged = [], []

    def busy_s(cpus):
        looks.append(cpus)
        if len(looks) == 2:
            gloo_threads.note_pause()
        if len(looks) == 3:
            gloo_threads.release()
        return 0.0

    monkeypatch.setattr(gloo_threads, "LOOK_EVERY_S", 0.001)
    monkeypatch.setattr(gloo_threads, "_has_paused", threading.Event())
    monkeypatch.setattr(gloo_threads, "busy_s", busy_s)
    monkeypatch.setattr(gloo_threads, "are_others_busy", lambda *seconds: judged.append(len(looks)) or False)
    gloo_threads.keep_quiet(os.sched_getaffinity(0))
    wait_until(lambda: "twinclock_gloo" not in [thread.name for thread in threading.enumerate()])
    assert judged == [0, 3]  # at the start, and for the interval after the pause


@pytest.mark.parametrize(("is_crowded", "times"), [(False, 1), (True, 0)])
def test_a_worker_yields_to_its_own_threads_but_not_to_other_programs(monkeypatch, is_crowded, times):
    given = []
    monkeypatch.setattr(os, "sched_yield", lambda: given.append(1))
    monkeypatch.setattr(gloo_threads, "are_others_busy", lambda *seconds: is_crowded)
    gloo_threads.keep_quiet(os.sched_getaffinity(0))
    gloo_threads.give_way()
    gloo_threads.release()
    wait_until(lambda: "twinclock_gloo" not in [thread.name for thread in threading.enumerate()])
    assert len(given) == times
