"""Seeds and repetitions are joined; real and simulated twins stand on one row."""

import composed
import pytest
from omegaconf import OmegaConf
from run_folders import write_run

from harness.compare.grouping.cells import cells
from harness.compare.grouping.twins import twins
from harness.compare.reading.runs import read_runs
from harness.compare.text.partners import alone


def test_seeds_and_repetitions_are_one_cell(tmp_path):
    for place, seed in enumerate((0, 1, 1)):
        write_run(tmp_path / str(place), seed=seed, target__time_s=None if seed == 0 else 2.0)
    write_run(tmp_path / "other", workers=4)
    found = cells(read_runs([tmp_path])[0])
    assert [len(cell.runs) for cell in found] == [3, 1]
    assert found[0].values("target/time_s") == [2.0, 2.0]


def test_runs_with_other_checkpoints_faults_or_initial_weights_are_not_averaged(tmp_path):
    off = {"checkpoint": {"every_s": None, "save_s": 1.0}, "faults": {"times_s": []}, "weights": {"load": None}}
    others = {"checkpoint": {"every_s": 5}}, {"faults": {"times_s": [2]}}, {"weights": {"load": "a"}}
    for number, config in enumerate(({}, off, *others)):
        write_run(tmp_path / str(number), config=config)
    found = cells(read_runs([tmp_path])[0])
    assert [len(cell.runs) for cell in found] == [2, 1, 1, 1]
    assert len({(cell.problem, cell.algorithm) for cell in found}) == 4


def test_a_run_with_faults_is_no_twin_of_one_without(tmp_path):
    write_run(tmp_path / "real", config={"faults": {"mtbf_s": 2}})
    write_run(tmp_path / "simulated", kind="simulated")
    (reason,) = alone(twins(cells(read_runs([tmp_path])[0])))
    assert "no simulated twin: faults.mtbf_s is 2 here and null there" in reason


@pytest.mark.parametrize(
    ("modelled", "sent", "rows"), [("gloo", 8, 1), ("shared_memory", 8, 2), ("shared_memory", 0, 1)]
)
def test_a_run_that_has_used_gloo_is_no_twin_of_one_over_shared_memory(modelled, sent, rows, tmp_path):
    write_run(tmp_path / "real", comm__bytes_total=sent, config={"hardware": {"transport": "auto"}})
    hardware = {"transport": "auto", "protocol": {"transport": modelled}}
    write_run(tmp_path / "simulated", kind="simulated", config={"hardware": hardware})
    assert len(twins(cells(read_runs([tmp_path])[0]))) == rows


@pytest.mark.parametrize(
    ("real", "simulated", "rows"),
    [
        ("cpu", "sim_here", 1),
        ("cpu", "sim_cpu", 1),
        ("numa2", "sim_numa2", 1),
        ("netns4", "sim_netns4", 1),
        ("netns4 hardware.network.latency_s=0.01", "sim_netns4", 2),
    ],
)
def test_built_in_machines_are_paired_with_their_models_unless_a_setting_differs(real, simulated, rows, tmp_path):
    for kind, typed in (("real", real), ("simulated", simulated)):
        hardware = OmegaConf.to_container(composed.config(*f"hardware={typed}".split()).hardware)
        write_run(tmp_path / kind, kind=kind, config={"hardware": hardware})
    assert len(twins(cells(read_runs([tmp_path])[0]))) == rows


def test_twins_share_a_row_and_unpaired_runs_have_their_own_rows(tmp_path):
    write_run(tmp_path / "real")
    write_run(tmp_path / "simulated", kind="simulated")
    write_run(tmp_path / "more workers", kind="simulated", workers=4)
    write_run(tmp_path / "without a model", algorithm="sgd")
    found = twins(cells(read_runs([tmp_path])[0]))
    rows = [[cell.runs[0].directory.name for cell in pair.cells] for pair in found]
    assert sorted(rows) == [["more workers"], ["real", "simulated"], ["without a model"]]


def test_the_twin_is_the_machine_of_the_same_name(tmp_path):
    write_run(tmp_path / "cpu", hardware="cpu")
    write_run(tmp_path / "numa2", hardware="numa2")
    write_run(tmp_path / "simulated", hardware="numa2", kind="simulated")
    found = [(pair.real.hardware, pair.simulated) for pair in twins(cells(read_runs([tmp_path])[0]))]
    assert [(name, twin is not None) for name, twin in found] == [("numa2", True), ("cpu", False)]


def test_a_cpu_run_is_paired_with_both_sim_cpu_and_sim_here(tmp_path):
    write_run(tmp_path / "real", hardware="cpu")
    for name in ("cpu", "here", "ethernet"):
        write_run(tmp_path / name, hardware=name, kind="simulated")
    found = [(pair.real is not None, pair.simulated.hardware) for pair in twins(cells(read_runs([tmp_path])[0]))]
    assert sorted(found) == [(False, "sim_ethernet"), (True, "sim_cpu"), (True, "sim_here")]


def test_each_real_run_is_paired_with_the_sim_here_that_has_its_policies(tmp_path):
    for name, policy in (("cpu", "first_touch"), ("numa2", "interleave")):
        write_run(tmp_path / name, hardware=name, config={"hardware": {"memory_policy": policy}})
        twin = {"hardware": {"memory": {"memory_policy": policy}}}
        write_run(tmp_path / f"twin of {name}", hardware="here", kind="simulated", config=twin)
    found = {(pair.real.hardware, pair.simulated.hardware) for pair in twins(cells(read_runs([tmp_path])[0]))}
    assert found == {("cpu", "sim_here(memory_policy=first_touch)"), ("numa2", "sim_here(memory_policy=interleave)")}


def test_a_machine_without_a_simulated_namesake_may_have_several_twins(tmp_path):
    write_run(tmp_path / "gpus", hardware="gpus")
    for name in ("dgx", "ethernet"):
        write_run(tmp_path / name, hardware=name, kind="simulated")
    found = [(pair.real.hardware, pair.simulated.hardware) for pair in twins(cells(read_runs([tmp_path])[0]))]
    assert found == [("gpus", "sim_dgx"), ("gpus", "sim_ethernet")]


def test_twins_have_the_same_links(tmp_path):
    links = {latency_s: {"hardware": {"network": {"latency_s": latency_s}}} for latency_s in (0.0, 0.01)}
    for latency_s, config in links.items():
        write_run(tmp_path / f"real {latency_s}", config=config)
        write_run(tmp_path / f"simulated {latency_s}", "simulated", config=config)
    found = twins(cells(read_runs([tmp_path])[0]))
    rows = [[cell.runs[0].directory.name for cell in pair.cells] for pair in found]
    assert sorted(rows) == [["real 0.0", "simulated 0.0"], ["real 0.01", "simulated 0.01"]]


def test_twins_have_the_same_budget(tmp_path):
    for kind, epochs in (("real", 5.0), ("simulated", 10.0)):
        write_run(tmp_path / kind, kind, config={"budget": {"epochs": epochs}})
    assert [len(pair.cells) for pair in twins(cells(read_runs([tmp_path])[0]))] == [1, 1]


def test_runs_with_and_without_stragglers_are_told_apart(tmp_path):
    for name, stragglers in (("alike", {}), ("slow", {3: 5.0})):
        write_run(tmp_path / name, kind="simulated", config={"hardware": {"num_workers": 8, "stragglers": stragglers}})
    found = {cell.hardware for cell in cells(read_runs([tmp_path])[0])}
    assert found == {"sim_numa2(stragglers={})", "sim_numa2(stragglers={'3': 5.0})"}


@pytest.mark.parametrize(
    "configs",
    [
        [{"budget": {"observations": count}} for count in (2, 40)],
        [{"budget": {}}, {"budget": {"seconds": 2.0}}],
        [{"checkpoint": {"every_s": 1, "save_s": save_s}} for save_s in (0, 1)],
    ],
)
def test_each_twin_is_paired_with_the_run_of_its_own_settings(tmp_path, configs):
    for number, config in enumerate(configs):
        for kind in ("real", "simulated"):
            write_run(tmp_path / f"{kind} {number}", kind, config=config)
    rows = [[cell.runs[0].directory.name for cell in pair.cells] for pair in twins(cells(read_runs([tmp_path])[0]))]
    assert rows == [["real 0", "simulated 0"], ["real 1", "simulated 1"]]


def test_a_simulated_run_is_paired_with_only_one_real_run(tmp_path):
    for pinning in (True, False):
        write_run(tmp_path / f"{pinning}", config={"hardware": {"pinning": pinning}})
    write_run(tmp_path / "simulated", "simulated")
    found = twins(cells(read_runs([tmp_path])[0]))
    assert [len(pair.cells) for pair in found] == [2, 1] and "paired with other real ones" in next(alone(found))


def test_a_run_older_than_a_setting_counts_as_a_repetition_with_its_default(tmp_path):
    earlier = {"_target_": "algorithms.local_sgd.LocalSGD", "period": 8}
    today = earlier | {"inner": {"_target_": "algorithms.parts.replica.inner.SingleWorker"}, "evaluate": "mean"}
    for seed, algorithm in enumerate((earlier, today, today | {"evaluate": "outer"})):
        write_run(tmp_path / str(seed), seed=seed, config={"algorithm": algorithm})
    assert sorted(len(cell.runs) for cell in cells(read_runs([tmp_path])[0])) == [1, 2]


def test_runs_with_other_loader_settings_are_separate_cells(tmp_path):
    write_run(tmp_path / "earlier")
    write_run(tmp_path / "usual", config={"loader": {"num_workers": 0, "prefetch_factor": 2}})
    write_run(tmp_path / "ahead", config={"loader": {"num_workers": 4, "prefetch_factor": 2}})
    found = cells(read_runs([tmp_path])[0])
    assert sorted((len(cell.runs), cell.hardware.partition("(")[2]) for cell in found) == [
        (1, "loader.num_workers=4)"),
        (2, "loader.num_workers=0)"),
    ]
