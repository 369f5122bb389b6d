"""A job that is played from a tape equals a true run bit for bit, and so does one that falls back to training."""

import pytest
from composed import options
from small_runs import NATIVE, briefly, settings
from taped_runs import SharedTape, read_results
from timed_algorithms import write_option

from hardware.simulated.tapes import writer
from harness.records.dependencies import Dependencies
from tests.combinations.runs import run_in_this_process

COMMON = ["hardware.num_workers=4", "baseline=none", "tracking=files", "budget.observations=3"]
DIGITS = ["problem=digits_mlp", "problem.hidden_sizes=[12]", "budget.steps=10"]
UNEVEN = ["hardware.stragglers={1:3.0}", "hardware.slowdowns={0:{0.001:2.0}}", "hardware.compute.jitter=exponential"]
SLOWER = {
    "sim_ethernet": "hardware.network.latency_s=0.01",
    "sim_dgx": "hardware.network.inside_bandwidth_bytes_per_s=1e6",
}
ON_SHARED_MEMORY = sorted({*NATIVE} - {"sgd"})
# The order of their messages or counts depends on time, they read the clock, or they run a native kernel.
TRAINED = {"ad_psgd", "async_diloco", "elastic_averaging", "ensemble", "fedbuff", "hyperparameter_search"}
TRAINED |= {"parameter_server", "primitives", "sgd"}


def compare_with_true_run(directory, overrides, hardware="sim_ethernet", changes=UNEVEN):
    """Check a second job against a true run, and return why it has trained; "" if it was played."""
    first = [*COMMON, f"hardware={hardware}", *overrides]
    second = [*first, SLOWER[hardware], *changes]
    tape = SharedTape(first, directory)
    assert tape.first.has_finished, tape.first.output
    played = tape.play(second)
    true = run_in_this_process(second, directory)
    assert true.has_finished, true.output
    assert true.summary["time/run_s"] != tape.first.summary["time/run_s"]
    assert read_results(tape.last.folder) == read_results(true.folder)
    return "" if played else tape.last.output.split("cannot reuse the training of job 0, since ")[1]


@pytest.mark.parametrize("algorithm", sorted({*options("algorithm")} - {*ON_SHARED_MEMORY, "primitives"}))
def test_every_algorithm_is_played_or_falls_back(tmp_path, algorithm):
    changes = UNEVEN[2:] if algorithm == "sgd" else UNEVEN
    overrides = [f"algorithm={algorithm}", *settings(algorithm), briefly(algorithm)]
    reason = compare_with_true_run(tmp_path, overrides, changes=changes)
    assert algorithm in TRAINED or not reason


@pytest.mark.parametrize("algorithm", ON_SHARED_MEMORY)
def test_algorithms_on_shared_memory_always_train(tmp_path, algorithm):
    assert SharedTape([f"algorithm={algorithm}", *settings(algorithm), "hardware=sim_cpu"], tmp_path).first is None


@pytest.mark.parametrize("setting", ["checkpoint.every_epochs=1", "faults.times_s=[1]", "faults/availability=periodic"])
def test_runs_with_checkpoints_faults_or_absences_always_train(tmp_path, setting):
    assert SharedTape(["algorithm=local_sgd", "hardware=sim_ethernet", setting], tmp_path).first is None


@pytest.mark.parametrize("algorithm", ["ddp", "fsdp", "gossip"])
def test_the_streams_of_gpus_are_played(tmp_path, algorithm):
    assert not compare_with_true_run(tmp_path, [f"algorithm={algorithm}", *DIGITS, "budget.steps=3"], "sim_dgx")


def test_a_run_until_its_target_is_played_with_its_probes_and_replicas(tmp_path):
    overrides = ["algorithm=local_sgd", "problem=digits_mlp", "budget.until_target=true", "target.loss=1.9"]
    assert not compare_with_true_run(tmp_path, [*overrides, "evaluate_replicas=true"])


def test_recording_changes_nothing(tmp_path):
    overrides = [*COMMON, *DIGITS, "algorithm=ddp", "hardware=sim_ethernet"]
    recorded = read_results(SharedTape(overrides, tmp_path).first.folder)
    assert {"history.jsonl", "probes.jsonl", "model.safetensors"} < recorded.keys()
    assert recorded == read_results(run_in_this_process(overrides, tmp_path).folder)


@pytest.mark.parametrize(
    ("way", "words"),
    [
        ("clock", "calls `VirtualClock.now`"),
        ("poll", "calls `Processor.passed`"),
        ("sender", "another answer from `wait`"),
        ("memory", "calls `MemoryPlace.put_value`"),
        ("timeout", "timed out"),
    ],
)
def test_an_algorithm_that_depends_on_time_falls_back_by_itself(tmp_path, monkeypatch, way, words):
    # The files that earlier tests have read in this process count as a user's, and may be gone.
    monkeypatch.setattr(Dependencies, "changed", lambda self, record: [])
    assert words in compare_with_true_run(tmp_path, [*write_option(tmp_path), f"algorithm.way={way}", *DIGITS])


def test_a_limit_of_seconds_falls_back(tmp_path):
    assert "another answer" in compare_with_true_run(tmp_path, ["algorithm=all_reduce", *DIGITS, "budget.seconds=0.1"])


def test_a_tape_beyond_its_memory_is_given_up(tmp_path, monkeypatch):
    monkeypatch.setattr(writer, "MOST_BYTES", 2**12)
    assert "would take more than" in compare_with_true_run(tmp_path, ["algorithm=all_reduce", *DIGITS])


def test_ranks_on_other_hosts_train_again(tmp_path):
    overrides = [*COMMON, *DIGITS, "algorithm=all_reduce", "hardware=sim_dgx"]
    tape = SharedTape(overrides, tmp_path)
    assert tape.play([*overrides, SLOWER["sim_dgx"]])
    assert not tape.play([*overrides, "hardware.network.devices_per_host=2"])
    assert tape.last.has_finished


def test_a_job_trains_again_after_an_input_file_has_changed(tmp_path):
    graph = tmp_path / "edges.txt"
    graph.write_text("0 1\n1 2\n2 3\n")
    overrides = [*COMMON, *DIGITS, "algorithm=gossip", "hardware=sim_ethernet", "algorithm/mixing=edge_file"]
    overrides.append(f"algorithm.mixing.path={graph}")
    tape = SharedTape(overrides, tmp_path)
    assert tape.play(overrides)
    graph.write_text("0 1\n1 2\n2 3\n3 0\n")
    assert not tape.play(overrides)
    assert tape.last.has_finished
