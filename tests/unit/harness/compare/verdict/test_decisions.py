"""Who won, and what it costs to trust the simulator's choice of an algorithm."""

import pytest
from run_folders import write_run

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.verdict.decisions import choices, winner


def table(folder, times):
    """A table of algorithms with their real and simulated times; None misses the target after 9 s."""
    for name, both in times.items():
        for kind, time_s in zip(("real", "simulated"), both, strict=True):
            found = {"target__value": 0.33, "target__reached": time_s is not None, "target__time_s": time_s}
            write_run(folder / f"{name} {kind}", kind, algorithm=name, time__run_s=9.0, **found)
    (found,) = tables(read_runs([folder])[0])
    return found


def test_regret_is_the_extra_real_time_of_the_simulators_choice(tmp_path):
    (choice,) = choices(table(tmp_path, {"a": (1.0, 3.0), "b": (2.0, 2.0), "c": (4.0, 5.0)}))
    assert (choice.chosen.name, choice.best.name) == ("b", "a")
    assert choice.regret == pytest.approx(1.0) and choice.correlation == pytest.approx(1 / 3)


def test_two_algorithms_have_a_regret_and_no_correlation(tmp_path):
    (choice,) = choices(table(tmp_path, {"a": (1.0, 1.0), "b": (2.0, 2.0)}))
    assert choice.regret == 0 and choice.correlation is None


def test_a_single_algorithm_gives_no_choice_to_judge(tmp_path):
    assert not choices(table(tmp_path, {"a": (1.0, 1.0)}))


def test_a_chosen_algorithm_that_misses_its_target_has_no_regret(tmp_path):
    (choice,) = choices(table(tmp_path, {"a": (None, 1.0), "b": (2.0, 2.0)}))
    assert choice.chosen.name == "a" and choice.regret is None


def test_the_simulators_choice_is_judged_for_each_number_of_workers(tmp_path):
    for workers in (1, 2):
        for name in ("a", "b"):
            for kind in ("real", "simulated"):
                found = {"target__value": 0.33, "target__reached": True, "target__time_s": 1.0}
                write_run(tmp_path / f"{name}{workers}{kind}", kind, algorithm=name, workers=workers, **found)
    (found,) = tables(read_runs([tmp_path])[0])
    assert [len(choice.rows) for choice in choices(found)] == [2, 2]


def test_the_winners_lead_is_reported_as_a_factor(tmp_path):
    found = winner(table(tmp_path, {"a": (1.0, None), "b": (3.0, None), "c": (None, None)}), "real")
    assert found.first.cell.algorithm == "a" and found.lead.value == pytest.approx(3.0)


def test_there_is_no_winner_if_only_one_cell_has_a_time(tmp_path):
    assert winner(table(tmp_path, {"a": (1.0, None), "b": (None, None)}), "real") is None
