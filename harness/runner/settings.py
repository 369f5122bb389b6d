"""The settings of conf/config.yaml that belong to no component."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from harness.budget import Budget
from harness.core.checkpoints.attempt import Checkpointing
from harness.core.checkpoints.faults import Faults
from harness.core.contract.loading import Loader
from harness.core.program.feedback import Patience
from harness.data_files.stamps import stamp
from harness.rules import Component, Natural
from harness.runner.scaling import Measurements
from harness.state.weights import file_in, files_of
from harness.target import Target

EvaluateOn = Literal["auto", "workers", "main"]
WORKERS = "hardware.num_workers"


@dataclass(frozen=True)
class Weights(Component):
    """The settings for loading a run's initial weights and saving its final ones.

    Args:
        save: whether the final model is written to the run's folder.
        load: a safetensors file to start from, a folder with model.safetensors or its shards, or a checkpoint or its
            run; None for a new model.
        large_bytes: the parameter bytes from which a model counts as large; None for `LARGE_MODEL_BYTES`.
        check_memory: whether a run is refused if its models seem not to fit into this host's free memory.
    """

    save: bool = True
    load: str | None = None
    large_bytes: Natural | None = None
    check_memory: bool = True

    @property
    def file(self) -> Path | None:
        """The file to start from, or None."""
        path = None if self.load is None else Path(self.load).expanduser().absolute()
        return file_in(path) if path is not None and path.is_dir() else path

    def version(self) -> list[str]:
        """Return the stamps of the initial weight files; [] for a new model, which the seed identifies."""
        return [] if self.file is None else [stamp(path) for path in files_of(self.file)]


@dataclass(frozen=True)
class Settings(Component):
    """The settings of a run that belong to no component."""

    seed: Natural
    budget: Budget
    target: Target
    baseline: str
    replay: str | None
    runs_dir: str
    weights: Weights = field(default_factory=Weights)
    checkpoint: Checkpointing = field(default_factory=Checkpointing)
    faults: Faults = field(default_factory=Faults)
    evaluate_on: EvaluateOn = "auto"
    loader: Loader = field(default_factory=Loader)
    evaluate_replicas: bool = False
    measured: Measurements = field(default_factory=Measurements, kw_only=True)

    @property
    def patience(self) -> Patience | None:
        """The rule by which the run ends if it makes no progress; None if it has none."""
        count = self.budget.patience
        return Patience(count, self.target.metric, self.target.rises, self.budget.min_delta) if count else None
