"""A baseline has its memory on its own socket, even if the run interleaves its pages over all sockets."""

import json

import pytest
from commands import command
from composed import setup

import twinclock
from harness.runner.baselines.setups import keep_one_worker, make_baseline, make_matching_baseline, make_sequential

SHORT = ("problem.synthetic_samples=4000", "budget.epochs=1", "budget.observations=1", "target.loss=null")
REPLICAS = ("algorithm=hogwild", "hardware.num_workers=2", "algorithm.sharing=replica_per_node")
INTERLEAVED = "hardware.memory.memory_policy=interleave"


def train(folder, *settings):
    """Return the summary of a short run."""
    before = set(folder.glob("2*/*/summary.json"))
    done = command(*SHORT, "problem=logistic_regression", *settings, "tracking=files", f"runs_dir={folder}")
    assert done.returncode == 0, done.stderr
    (path,) = set(folder.glob("2*/*/summary.json")) - before
    return json.loads(path.read_text())


@pytest.mark.parametrize("derive", [make_baseline, make_matching_baseline, make_sequential, keep_one_worker])
@pytest.mark.parametrize(("policy", "derived"), [("interleave", "first_touch"), ("bind:0", "bind:0")])
def test_one_worker_stops_interleaving_and_keeps_a_binding(derive, policy, derived):
    real = setup(*SHORT, *REPLICAS, "hardware=numa2", f"hardware.memory_policy={policy}")
    simulated = setup(*SHORT, *REPLICAS, "hardware=sim_numa2", f"hardware.memory.memory_policy={policy}")
    assert derive(real).hardware.memory_policy == derive(simulated).hardware.memory.memory_policy == derived


@pytest.mark.slow
def test_a_speedup_is_over_local_sgd_although_an_interleaved_run_is_stored(tmp_path):
    interleaved = train(tmp_path, "algorithm=sgd", "hardware=sim_numa2", INTERLEAVED)
    assert interleaved["speedup/throughput"] == 1 and not (tmp_path / "baselines").exists()  # it is its own baseline
    run = train(tmp_path, *REPLICAS, "hardware=sim_numa2")
    local = train(tmp_path / "local", "algorithm=sgd", "hardware=sim_numa2")
    assert local["perf/samples_per_s"] > interleaved["perf/samples_per_s"]
    assert run["speedup/throughput"] == pytest.approx(run["perf/samples_per_s"] / local["perf/samples_per_s"])


def test_a_table_prefers_a_local_baseline_to_an_interleaved_one_with_more_seeds(tmp_path):
    settings = ("hardware=sim_numa2", "target.loss=0.68")
    for seed in (0, 1):
        train(tmp_path, "algorithm=sgd", *settings, INTERLEAVED, f"seed={seed}")
    run = train(tmp_path, *REPLICAS, *settings)
    table = twinclock.compare(tmp_path).to_dataframe().set_index("option.algorithm")
    assert table["simulated_throughput_speedup"]["hogwild"] == pytest.approx(run["speedup/throughput"])


@pytest.mark.linux("NUMA nodes")
def test_the_pages_of_real_baselines_lie_on_the_node_of_their_worker(tmp_path):
    train(tmp_path, *REPLICAS, "hardware=numa2")
    manifests = [json.loads(path.read_text()) for path in tmp_path.glob("baselines/*/manifest.json")]
    assert len(manifests) == 2
    for manifest in manifests:
        (socket,) = manifest["facts"]["nodes"]
        assert manifest["facts"]["placement"]
        for placed in manifest["facts"]["placement"].values():
            assert placed["policy"] == "first_touch" or "node" in placed
            if not isinstance(placed["pages_by_node"], str):  # a sentence says that the system does not tell
                assert set(placed["pages_by_node"]) <= {"untouched", *map(str, socket["numa_nodes"])}
