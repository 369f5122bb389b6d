"""Collectives and messages through shared memory behave as gloo's do."""

import json
import signal
from pathlib import Path

import pytest
from commands import python

from hardware.real.transport.choice import find_default_transport

pytestmark = [
    pytest.mark.linux("futexes"),
    pytest.mark.skipif(find_default_transport() == "gloo", reason="needs Linux on x86-64"),
]
PROGRAMS = Path(__file__).with_name("transport_programs.py")


def check_exit_codes(expected, name, *numbers):
    done = python(PROGRAMS, name, len(expected), *numbers)
    assert (done.returncode, "Warning" in done.stderr) == (0, False), done.stderr
    assert json.loads(done.stdout.splitlines()[-1]) == expected, done.stderr


@pytest.mark.slow(except_for=["2"])
@pytest.mark.parametrize("num_ranks", [2, 3, pytest.param(5, marks=pytest.mark.slow)])
def test_random_operations_give_gloos_results_whatever_the_strides(num_ranks):
    check_exit_codes([0] * num_ranks, "random_operations_equal_gloos")


@pytest.mark.slow(except_for=["0"])
@pytest.mark.parametrize("seed", range(3))
def test_a_kill_amid_random_operations_breaks_the_connections_of_the_others(seed):
    check_exit_codes([-signal.SIGKILL, 0, 0], "a_rank_is_killed", seed)


@pytest.mark.parametrize(
    ("name", "num_ranks"),
    [
        pytest.param("sums_follow_the_order_of_ranks", 3, marks=pytest.mark.slow),
        ("sums_follow_the_order_of_ranks", 5),
        ("operations_go_on_while_a_rank_is_elsewhere", 2),
        ("unreceived_messages_block_no_others", 2),
        ("an_early_receive_ends_only_its_own_send", 2),
        ("coalesced_collectives_fill_all_outputs", 2),
        ("any_source_receives_the_oldest_message", 4),
        ("threads_communicate_at_once", 3),
        ("callbacks_may_wait_for_collectives", 2),
        ("a_barrier_follows_what_gloo_runs", 2),
        ("mistakes_are_errors", 2),
        ("waits_time_out", 2),
        ("memory_is_bounded_and_freed", 2),
    ],
)
def test_a_program_of_several_ranks_finds_that(name, num_ranks):
    check_exit_codes([0] * num_ranks, name)
