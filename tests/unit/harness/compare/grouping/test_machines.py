"""The difference between a real run and a model of another machine is not the simulator's error."""

import json
from pathlib import Path

import pytest
from planted_sweeps import print_ending
from trained_runs import curve, write_trained

import twinclock
from harness.compare.grouping.machines import is_another_machine
from harness.compare.reading.run import ComparedRun
from harness.settings.composing import composed

DATA_SHEET = {"hardware": {"compute": {"flops_per_s": {"float32": 1.6e11}}}}
MEASURED = {"hardware": {"compute": {"flops_per_s": {"float32": 6.137e10}}}}


def simulated(hardware, *overrides):
    config = {"hardware": composed([f"hardware={hardware}", *overrides], None).hardware}
    return ComparedRun(Path(), {"tags": ["sgd", hardware, "svm"], "config": config}, {})


def real(*gpus):
    return ComparedRun(Path(), {"facts": {"devices": [{"name": name} for name in gpus]}}, {})


def write_pair(folder, name="a", **model):
    if not (folder / name).exists():
        write_trained(folder / name, name, curve(2), kind="real")
    write_trained(folder / f"{name} {model.get('hardware')}", name, curve(2, epoch_s=model.pop("epoch_s", 3)), **model)


@pytest.mark.parametrize(
    ("settings", "gpus", "is_another"),
    [
        (["sim_numa2"], [], True),
        (["sim_numa2", "hardware/compute=here"], [], False),
        (["sim_here", "hardware/compute=fixed"], [], True),
        (["sim_dgx"], ["Tesla T4"], True),
        (["sim_pcie_t4"], ["Tesla T4", "Tesla T4"], False),
    ],
)
def test_the_processor_decides_whether_a_model_is_of_another_machine(settings, gpus, is_another):
    assert is_another_machine(simulated(*settings), real(*gpus)) == is_another


def test_every_output_labels_another_machine_and_names_the_true_twin(tmp_path):
    for name in "ab":
        write_pair(tmp_path, name, config=DATA_SHEET)
    comparison = twinclock.compare(tmp_path)
    page = comparison.to_html().partition("<body>")[2].partition("<script")[0]
    for text in (repr(comparison), page):
        assert "sim_numa2 is a model of another machine; the true twin is hardware=sim_here" in text
        assert "+200%" in text and "error" not in text and "would choose" not in text and "too few" not in text
    assert "another machine" in comparison.figures["predicted_and_measured"].layout.title.text
    assert "sim_numa2 (another machine)" in {line.name for line in comparison.figures["loss_over_time"].data}
    assert comparison.to_dataframe()["simulated_is_another_machine"].all()


@pytest.mark.parametrize("simulated_workers", [2, 4])
def test_a_sweep_beside_another_machine_ends_with_its_command_for_the_true_twin(
    tmp_path, capsys, monkeypatch, simulated_workers
):
    monkeypatch.chdir(tmp_path)
    twin = {"run__twin_command": "twinclock run hardware=sim_here hardware.num_workers=2 hardware.memory.sockets=2"}
    write_trained(tmp_path / "real", "a", curve(2), kind="real", workers=2, **twin)
    write_trained(tmp_path / "simulated", "a", curve(2), config=DATA_SHEET, workers=simulated_workers)
    typed = ["-m", "hardware=numa2,sim_numa2", "hardware.network.latency_s=1", "seed=0", "hydra.sweep.dir=here"]
    (tmp_path / "sweep.json").write_text(json.dumps({"arguments": typed}))
    print_ending(tmp_path)
    printed = capsys.readouterr().out
    assert "doubt       sim_numa2 is a model of another machine" in printed
    assert "next        twinclock run -m seed=0 hardware=numa2,sim_here hardware.memory.sockets=2\n" in printed


def test_beside_another_machine_only_the_true_twin_counts_in_the_error(tmp_path):
    write_pair(tmp_path, config=DATA_SHEET)
    write_pair(tmp_path, config=MEASURED, hardware="here", epoch_s=1.1)
    (answer,) = map(dict, twinclock.compare(tmp_path).answers.values())
    assert answer["simulator"].startswith("time to target predicted with an error of +10%")
    assert answer["another machine"].startswith("sim_numa2 is a model of another machine")


def test_a_users_own_file_of_a_machine_is_taken_as_the_twin(tmp_path):
    write_pair(tmp_path, config=DATA_SHEET, hardware="my_lab")
    assert "predicted with an error of +200%" in repr(twinclock.compare(tmp_path))
