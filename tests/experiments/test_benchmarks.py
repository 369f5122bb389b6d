"""The benchmarks that reach into the harness run, with few repetitions."""

import json

import pytest
from commands import ROOT, python

pytestmark = pytest.mark.linux("pinned workers")


@pytest.mark.slow
@pytest.mark.parametrize("gpu", ["pretended", pytest.param("real", marks=pytest.mark.gpu)])
def test_one_gpu_times_simulated_and_real_steps_of_both_models(gpu, tmp_path):
    pretending = [str(ROOT / "tests/support/pretended_gpus.py")] if gpu == "pretended" else []
    sizes = ["--small", "--workers", "2", "--steps", "5", "--simulated-steps", "5", "--parts", "simulated", "real"]
    done = python(*pretending, "-m", "experiments.benchmarks.one_gpu", *sizes, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)
    for model in ("resnet", "gpt"):
        assert figures[model].keys() >= {"simulated_over_plain", "real_over_plain"}
