"""A model that no GPU can hold trains, is evaluated, is saved and resumes, in the memory that was predicted."""

import json

import pytest
import torch
from commands import ROOT, command, python
from composed import unchecked
from safetensors.torch import load_file

pytestmark = pytest.mark.linux("simulated CUDA devices")

RUN = "algorithm=fsdp algorithm.checkpointing=true algorithm.batch_size=1 baseline=none tracking=files target.loss=null"
RUN += " problem=transformer_8b problem.dtype=float32 problem.width=128 problem.hidden=256"
RUN += " problem.heads=2 problem.key_value_heads=2 problem.vocabulary=64 problem.context=8 algorithm.learning_rate=0.01"
REAL = "problem.fake=false weights.large_bytes=0 budget.observations=1"


def summary(folder):
    return json.loads((folder / "summary.json").read_text())


@pytest.mark.slow
@pytest.mark.parametrize(("times", "num_gpus", "layers"), [(1, 4, 12), pytest.param(4, 12, 80, marks=pytest.mark.slow)])
def test_fsdp_trains_a_model_whose_weights_are_some_times_a_gpus_memory(times, num_gpus, layers, tmp_path):
    run = f"{RUN} problem.layers={layers} problem.samples={num_gpus} hardware.num_workers={num_gpus}"
    problem, folder = unchecked(*run.split(), "problem.fake=false").problem, tmp_path / "run"
    gpus = {"PRETENDED_GPUS": str(num_gpus), "PRETENDED_GPU_BYTES": str(4 * problem.num_parameters // times)}
    first = f"{run} {REAL} hardware=gpus budget.epochs=1 checkpoint.every_epochs=1 checkpoint.keep=1"
    peaks = []
    for words in (f"{first} hydra.run.dir={folder}", f"resume={folder} budget.epochs=2"):
        given = ROOT / "tests/support/pretended_gpus.py", *words.split()
        done = python(*given, PYTHONPATH=f"{ROOT}:{ROOT / 'tests/support'}", cwd=tmp_path, timeout_s=1200, **gpus)
        assert done.returncode == 0, done.stderr
        peaks.append(summary(folder)["mem/device_peak_bytes_max"])

    model = problem.build_model(torch.device("cpu"), 0)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    for _ in range(2):
        problem.loss(model, torch.arange(num_gpus)).backward()
        optimizer.step()
        optimizer.zero_grad()
    torch.testing.assert_close(load_file(folder / "model.safetensors"), dict(model.state_dict()), atol=1e-6, rtol=0)
    assert summary(folder)["train/loss"] == pytest.approx(problem.evaluate(model)["train/loss"], rel=1e-5)

    assert command(*run.split(), "hardware=sim_dgx", f"hydra.run.dir={tmp_path / 'twin'}").returncode == 0
    predicted = summary(tmp_path / "twin")["predicted/peak_memory_bytes_max"]
    assert peaks == pytest.approx([predicted] * 2, rel=0.1)
