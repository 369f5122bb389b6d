"""`hardware.values_on` changes where a simulation computes its values, and neither these nor virtual times."""

import time

import psutil
import pytest
import torch
from composed import setup
from simulated_ranks import results

from harness.environment.system import allowed_cpus
from harness.errors import UserError
from harness.runner.program.making import make_program

RUN = (
    *("algorithm=all_reduce", "hardware=sim_dgx", "hardware.num_workers=2", "budget.epochs=0.04", "tracking=none"),
    *("problem=digits_mlp", "problem.hidden_sizes=[1024]", "problem.dtype=float64"),
)


def assert_as_on_one_thread(run_s, parameters, *words):
    """The tolerance allows for float64 sums in another order."""
    chosen = setup(*words)
    done = chosen.machine.execute(make_program(chosen), lambda samples: None)
    assert run_s == done.run_s
    torch.testing.assert_close(parameters, done.observations[-1].parameters, rtol=1e-10, atol=1e-10)


def test_simulated_ranks_get_the_threads_of_values_on_and_all_cores():
    before = torch.get_num_threads()
    seen = results(lambda worker: (torch.get_num_threads(), allowed_cpus()), 2, values_on=3)
    assert seen == [(3, allowed_cpus())] * 2 and torch.get_num_threads() == before


def test_a_rank_that_waits_keeps_no_threads():
    def count_threads(worker):
        torch.ones(2**18).exp()
        worker.barrier()
        torch.ones(2**18).exp()
        time.sleep(0.1)  # the threads that the previous rank has released need a moment to end
        return psutil.Process().num_threads()

    results(count_threads, 1, values_on=8)  # starts the pools of torch and of BLAS, which all ranks share
    before = psutil.Process().num_threads()
    most_threads = max(results(count_threads, 4, values_on=8))
    assert most_threads < before + 4 + 3 * 7  # a team of OpenMP for each rank would add 4 * 7


def test_computing_values_on_several_threads_changes_no_result():
    chosen = setup(*RUN, "hardware.values_on=2")
    done = chosen.machine.execute(make_program(chosen), lambda samples: None)
    assert_as_on_one_thread(done.run_s, done.observations[-1].parameters, *RUN)


@pytest.mark.parametrize(
    ("words", "sentence"),
    [("0", "from 1 to"), ("gpu", "or cuda"), ("cuda", "sees no GPU"), ("2 hardware/compute=measured", "must be 1")],
)
def test_invalid_values_on_settings_are_refused(words, sentence, monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", bool)
    with pytest.raises(UserError, match=rf"hardware\.values_on.*{sentence}"):
        setup(*RUN, *f"hardware.values_on={words}".split())
