"""Twelve kinds of scripts, with the habits of public ones, train and are evaluated as in a plain loop."""

import json
import runpy
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from commands import ROOT
from safetensors.torch import load_file
from small_study import run_study, write_study
from torch import nn

from harness.state.random_streams import forked_generators

SCRIPTS = ROOT / "tests/support/scripts"
NUM_SAMPLES = 128
BATCH_SIZE = 32
IN_BATCHES = ("vae", "unet")  # the loss of these scripts depends on the batch size
LABELS_FIRST = "bag_of_words"
UNSPLITTABLE = "unet"


class PlainScript:
    """Trains and evaluates the objects of a script in plain PyTorch."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.names = runpy.run_path(str(SCRIPTS / f"{name}.py"))
        with forked_generators(0):
            self.model = self.names["Net"]()
        with forked_generators(0):
            self.dataset = self.names["dataset"]()

    def describe_problem(self) -> str:
        lines = [] if "criterion" in self.names else ["loss: model"]
        if "collate" in self.names:
            lines.append("collate_fn: {_target_: script.collate}")
        if self.name == LABELS_FIRST:
            lines.append("target: 0")
        return "\n".join(lines)

    def train(self, learning_rate: float) -> None:
        criterion = self._make_criterion()
        optimizer = torch.optim.SGD(self.model.parameters(), learning_rate)
        size = BATCH_SIZE if self.name == UNSPLITTABLE else 2 * BATCH_SIZE
        for start in 2 * [*range(0, NUM_SAMPLES, 2 * BATCH_SIZE)]:
            optimizer.zero_grad()
            self._average_loss(criterion, range(start, start + 2 * BATCH_SIZE, size)).backward()
            optimizer.step()

    def evaluate(self) -> float:
        criterion = self._make_criterion()
        if isinstance(criterion, nn.Module):
            criterion.eval()
        self.model.eval()
        size = BATCH_SIZE if self.name in IN_BATCHES else NUM_SAMPLES
        return self._average_loss(criterion, range(0, NUM_SAMPLES, size)).item()

    def _make_criterion(self) -> Callable | None:
        criterion = self.names.get("criterion")
        return criterion() if isinstance(criterion, type) else criterion

    def _average_loss(self, criterion: Callable | None, starts: range) -> torch.Tensor:
        collate = self.names.get("collate", torch.utils.data.default_collate)
        losses = []
        for start in starts:
            batch = list(collate([self.dataset[index] for index in range(start, start + starts.step)]))
            if criterion is None:
                outputs = self.model(*batch)
                losses.append(outputs[-1] if isinstance(outputs, tuple) else outputs)
            else:
                targets = batch.pop(0 if self.name == LABELS_FIRST else -1)
                losses.append(criterion(self.model(*batch), targets))
        return torch.stack(losses).mean()


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(file.stem for file in SCRIPTS.glob("*.py")))
@pytest.mark.parametrize("algorithm", ["all_reduce", "fsdp", "hogwild"])
@pytest.mark.parametrize("clock", ["simulated", "real"])
def test_a_script_trains_as_in_a_plain_loop(tmp_path: Path, name: str, algorithm: str, clock: str) -> None:
    plain = PlainScript(name)
    write_study(tmp_path, (SCRIPTS / f"{name}.py").read_text(), plain.describe_problem())
    hardware = "cpu" if clock == "real" else "sim_cpu"
    settings = f"algorithm={algorithm} hardware={hardware} data.order=storage"
    if (name, algorithm) == ("unet", "hogwild"):  # its default of one sample is refused, with this fix
        settings += " algorithm.batch_size=2"
    summary = run_study(tmp_path, settings)
    assert "speedup/throughput" in summary
    assert "run/unweighted_loss" not in summary
    assert not [caveat for caveat in summary.get("run/caveats", ()) if caveat["kind"] in ("evaluation", "state")]
    weights = load_file(tmp_path / "runs/run/model.safetensors")
    if algorithm != "hogwild":
        manifest = json.loads((tmp_path / "runs/run/manifest.json").read_text())
        assert ("cannot be split" in str(manifest["notices"])) == (name == UNSPLITTABLE)
        plain.train(manifest["config"]["algorithm"]["learning_rate"])
        for key, parameter in plain.model.named_parameters():
            torch.testing.assert_close(weights[key], parameter.detach())
    plain.model.load_state_dict(weights)
    assert summary["train/loss"] == pytest.approx(plain.evaluate(), rel=1e-5)  # float32 sums in another order
