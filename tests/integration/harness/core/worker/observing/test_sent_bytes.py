"""`progress/sent_bytes`: the payload so far in each row and probe, on both clocks and across restarts."""

from contextlib import nullcontext

import pytest
from composed import setup
from lasting import outcome_of
from worlds import world

KEY = "progress/sent_bytes"
MODEL_BYTES = 4 * (64 * 12 + 12 + 12 * 10 + 10)
RUN = ["problem=digits_mlp", "problem.hidden_sizes=[12]", "algorithm.batch_size=16", "budget.observations=4"]
RUN += ["budget.steps=12", "hardware.num_workers=2", "baseline=none", "tracking=files"]
SYNCHRONOUS_SERVER = "algorithm=parameter_server algorithm.consistency=synchronous"


def run(folder, settings):
    overrides = [*RUN, *settings.split()]
    num_ranks = 3 if "parameter_server" in settings else 2
    with world(num_ranks) if "hardware=torchrun" in overrides else nullcontext():
        outcome = outcome_of(setup(*overrides), folder)
    assert outcome.failure is None, outcome.failure
    return outcome


def list_bytes(rows):
    return [(row["progress/sample"], row[KEY]) for row in rows]


def test_rows_and_probes_of_all_reduce_have_one_model_for_each_worker_and_step(tmp_path):
    uneven = "hardware=sim_ethernet hardware.num_workers=5 hardware.stragglers={3:4}"
    outcome = run(tmp_path, f"algorithm=all_reduce {uneven}")
    assert len(outcome.rows) == 5 and outcome.probes
    for row in (*outcome.rows, *outcome.probes):
        assert row[KEY] == 5 * MODEL_BYTES * row["progress/update"]
    assert outcome.rows[-1][KEY] == outcome.summary["comm/bytes_total"]


def test_a_synchronous_server_has_answered_every_push_of_a_step(tmp_path):
    outcome = run(tmp_path, f"{SYNCHRONOUS_SERVER} hardware=sim_wan hardware.num_workers=3")
    for row in (*outcome.rows, *outcome.probes):
        assert row[KEY] == 3 * (2 * MODEL_BYTES + 4) * row["progress/update"]  # a push has a header of 4 bytes


@pytest.mark.slow(except_for=["algorithm=ddp"])
@pytest.mark.parametrize(
    "settings",
    ["algorithm=ddp", SYNCHRONOUS_SERVER, "algorithm=local_sgd", "algorithm=pipeline", "algorithm=ddp data=streamed"],
)
def test_synchronous_twins_have_equal_bytes_at_equal_steps(tmp_path, settings):
    real = run(tmp_path / "real", f"{settings} hardware=cpu")
    simulated = run(tmp_path / "simulated", f"{settings} hardware=sim_ethernet")
    assert list_bytes(real.rows) == list_bytes(simulated.rows)
    assert real.rows[-1][KEY] > 0


@pytest.mark.slow
@pytest.mark.linux("hardware=torchrun")
def test_ranks_under_a_launcher_count_the_bytes_of_their_twin(tmp_path):
    real = run(tmp_path / "real", f"{SYNCHRONOUS_SERVER} hardware=torchrun")
    simulated = run(tmp_path / "simulated", f"{SYNCHRONOUS_SERVER} hardware=sim_ethernet")
    assert list_bytes(real.rows) == list_bytes(simulated.rows)


@pytest.mark.parametrize(
    "hardware",
    [
        "sim_ethernet",
        pytest.param("cpu", marks=pytest.mark.slow),
        pytest.param("torchrun", marks=[pytest.mark.slow, pytest.mark.linux("hardware=torchrun")]),
    ],
)
def test_an_asynchronous_row_counts_the_pushes_and_answers_of_all_ranks(tmp_path, hardware):
    outcome = run(tmp_path, f"algorithm=parameter_server hardware={hardware}")
    exchange_bytes = 2 * MODEL_BYTES + 4
    for row in outcome.rows:
        assert row["progress/sample"] // 16 * exchange_bytes <= row[KEY] <= outcome.summary["comm/bytes_total"]


@pytest.mark.slow(except_for=[SYNCHRONOUS_SERVER])
@pytest.mark.parametrize("settings", ["algorithm=ddp", "algorithm=local_sgd algorithm.period=2", SYNCHRONOUS_SERVER])
def test_a_restart_counts_only_the_steps_that_were_kept(tmp_path, settings):
    saving = f"{settings} hardware=sim_ethernet checkpoint.every_epochs=0.08"
    plain = run(tmp_path / "plain", saving)
    fault_s = 0.8 * plain.summary["time/run_s"]
    restarted = run(tmp_path / "restarted", f"{saving} faults.times_s=[{fault_s}]")
    assert restarted.summary["goodput/faults"] and restarted.summary["goodput/lost_s"] < fault_s / 2
    assert list_bytes(restarted.rows) == list_bytes(plain.rows)


def test_a_run_that_sends_nothing_has_no_bytes(tmp_path):
    outcome = run(tmp_path, "algorithm=ensemble hardware=sim_ethernet")
    assert not [row for row in (*outcome.rows, *outcome.probes, outcome.summary) if KEY in row]
