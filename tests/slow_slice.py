"""A pytest plugin: `--slice SEED` keeps a random part of the selected tests that takes about five minutes on two cores.

The part depends only on the seed and the names of the tests, so all xdist workers and all machines choose the same.
On a slow machine, the tests that have not begun after `--slice-seconds` are skipped.
"""

import hashlib
import re
import time

import pytest

BEGIN_S = time.monotonic()
BUDGET_S = 500  # processor time of all workers together
USUAL_S = 2
# The processor time of a longer case that runs without its neighbours, by a pattern of its name.
LONG_S = {
    "test_larger_than_a_gpu.py": 600,  # more than any slice has
    "test_evaluation_on_workers.py|test_large_models.py": 6,
    r"\[(locks|goodput|batch_size)\]$": 250,  # three of the lectures
    "test_whole_lectures": 80,
    "test_the_tuning_of_the_readme": 150,
    "test_tune.py": 50,
    "test_goodput_over_many_seeds": 30,
    "parts/(context|experts)/|test_float8.py|test_split_decoders.py|test_language_losses.py": 8,
    "tests/harness/test_plan.py": 30,
    "test_every_output_says_which_model": 25,
    "test_timed_as.py": 6,
    "test_torchrun_restarts_a_run": 40,
    "launch/test_spawn.py": 20,
    "test_a_job_of_submitit_saves": 15,
    "--fake experiments": 80,
    "test_a_full_calibration_measures_every_constant_and_sim_here_uses_it": 55,
    "test_workers_of_a_measurement_do_not_run": 30,
    "test_a_background_activity_answers_under_chrt": 15,
    "test_later_runs_are_forked": 30,
    "test_installed.py": 30,
    "test_the_sweep_of_the_comparison_guide_runs": 30,
    "test_library_overheads_are_fitted": 30,
    "test_every_parallel_program_and_collective": 25,
    "test_minibatch_sgd_reaches_the_target": 25,
    "test_the_documented_sweep_commands_run": 20,
    "test_running_the_printed_command_decides_the_winner|test_a_real_sweep_over_the_learning_rate": 15,
    "test_jobs_in_other_processes": 20,
    r"\[(sgd|sgld|hogwild|svrg)-sim_pcie": 20,  # on GPUs autograd takes the thousands of steps of a native kernel
    "test_control_variates_remove_the_drift": 15,
    "test_gpu_scripts.py": 15,
    r"\[partitioner\]": 10,
    "test_replayed_steps_give|test_every_algorithm_family_is_predicted|test_the_period_of_a_script": 8,
    "test_torchrun.py": 10,
    "test_interrupts.py": 10,
    "test_readme.py": 10,
    "test_sigterm_to_one_rank": 10,
    "test_every_algorithm_reaches_the_target": 8,
    "test_running_a_stored_case_again_gives_its_stored_row": 8,
    "test_every_setting_changes_the_simulated_time": 8,
    "test_(blocks|layout).py": 4,  # some cases compile a kernel of their own
}


def pytest_addoption(parser):
    parser.addoption("--slice", metavar="SEED", help="run only the part of the selected tests that this word chooses")
    parser.addoption("--slice-seconds", type=float, default=float("inf"), help="begin no test after this time")


@pytest.hookimpl(trylast=True)  # after -m and -k
def pytest_collection_modifyitems(config, items):
    if (seed := config.getoption("slice")) is not None:
        kept = chosen([item.nodeid for item in items], seed)
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in kept])
        items[:] = [item for item in items if item.nodeid in kept]
        items.sort(key=lambda item: _shuffled(item.nodeid.partition("::")[0], seed))  # no file always comes last


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    if time.monotonic() - BEGIN_S > item.config.getoption("slice_seconds"):
        pytest.skip("the time of this slice is over")


def pytest_terminal_summary(terminalreporter, config):
    if (seed := config.getoption("slice")) is not None:
        terminalreporter.write_line(f"To run this slice again: make test-slice SLICE={seed}")


def chosen(names, seed):
    """Shuffle the names of tests by a seed, and return those that still fit into the budget when their turn comes."""
    kept, left_s = set(), BUDGET_S
    for name in sorted(names, key=lambda name: _shuffled(name, seed)):
        if (cost_s := expected_s(name)) <= left_s:
            kept.add(name)
            left_s -= cost_s
    return kept


def _shuffled(name, seed):
    return hashlib.sha256(f"{seed} {name}".encode()).digest()


def expected_s(name):
    """Return the processor time that the budget allows for a test."""
    return next((seconds for pattern, seconds in LONG_S.items() if re.search(pattern, name)), USUAL_S)
