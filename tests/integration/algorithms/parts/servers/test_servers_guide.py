"""The server algorithm of docs/guides/servers.md, as the page shows it, trains to the weights of the built-in one."""

import pytest
import torch
from commands import command
from pages import write_study
from safetensors.torch import load_file

SMALL = ["problem=digits_mlp", "problem.dtype=float64", "budget.observations=2", "baseline=none"]
ROUNDS = "budget.epochs=0.2225"  # 320 samples, which are ten whole rounds
SIMULATED = ["hardware=sim_ethernet", "hardware/compute=fixed"]


def train(folder, *arguments):
    """Return the final weights of a run."""
    outcome = command(*arguments, *SMALL, ROUNDS, "tracking=files", runs_dir=folder)
    assert outcome.returncode == 0, outcome.stderr
    (file,) = folder.rglob("model.safetensors")
    return load_file(file)


@pytest.mark.slow(except_for=["simulated-all"])
@pytest.mark.parametrize(
    ("hardware", "quorum", "consistency"),
    [(SIMULATED, 2, "synchronous"), (SIMULATED, 1, "asynchronous"), (["hardware=cpu"], 2, "synchronous")],
    ids=["simulated-all", "simulated-one", "real-all"],
)
def test_a_quorum_of_one_or_of_all_is_a_built_in_server(tmp_path, hardware, quorum, consistency):
    write_study("docs/guides/servers.md", tmp_path)
    own = ["--config-dir", str(tmp_path / "my_study"), "algorithm=quorum", f"algorithm.quorum={quorum}", *hardware]
    built_in = ["algorithm=parameter_server", f"algorithm.consistency={consistency}", *SIMULATED]
    weights = train(tmp_path / "own", *own, "hardware.num_workers=2")
    expected = train(tmp_path / "built_in", *built_in, "hardware.num_workers=2")
    torch.testing.assert_close(weights, expected, rtol=1e-12, atol=1e-13)  # the rounding of float64
