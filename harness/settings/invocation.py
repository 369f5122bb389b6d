"""How the current run was started. No other module reads Hydra's global configuration."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from hydra.core.hydra_config import HydraConfig
from hydra.types import RunMode
from omegaconf import DictConfig, OmegaConf, read_write

from harness.settings.folders import CONF
from harness.settings.from_environment import as_written, unless_read
from harness.settings.varied import varied_in
from harness.terminal.commands import select_slurm_overrides

RUN_PART = "run"
BASELINE_PART = "baseline"


def replace_overrides(overrides: Sequence[str], new: Sequence[str]) -> list[str]:
    """Return overrides with new ones at their end, and without the earlier ones of the same keys."""
    keys = {word.partition("=")[0] for word in new}
    return [*(word for word in overrides if word.lstrip("+").partition("=")[0] not in keys), *new]


@dataclass(frozen=True)
class Invocation:
    """The folder, the options and the command line of a run, none of which are among its settings.

    Args:
        config: a configuration with Hydra's own section, or None if Hydra has composed none.
        added: overrides that the harness has chosen, and that printed commands carry as if they had been typed.
    """

    config: DictConfig | None
    added: tuple[str, ...] = ()

    @classmethod
    def current(cls) -> Invocation:
        """Return the invocation of the run, or of the sweep's job, that this process composes or executes."""
        return cls(HydraConfig.instance().cfg)  # type: ignore[arg-type]

    @property
    def hydra(self) -> Any:
        """Hydra's own section of the configuration, for sweeps."""
        if self.config is None:
            raise ValueError("HydraConfig was not set")  # the same error as Hydra's own accessor raises
        return self.config.hydra

    @property
    def is_job(self) -> bool:
        """Whether the run is a job of a sweep."""
        return bool(self.hydra.mode == RunMode.MULTIRUN)

    @property
    def sweep(self) -> Any:
        """The `directory` and the `command_id` that a sweep has passed to this job; None for any other run."""
        if self.config is None or not OmegaConf.select(self.hydra, "callbacks.report.command_id"):
            return None
        return self.hydra.callbacks.report if self.is_job else None

    @property
    def part(self) -> str:
        """The part that this process trains, if a run and its baselines are separate jobs on Slurm; else ""."""
        return "" if self.sweep is None else self.sweep.get("part", "")

    @property
    def sibling(self) -> Any:
        """The `folder` of a finished job whose defaults this job takes, and the keys `differing`; else None."""
        return None if self.config is None else OmegaConf.select(self.hydra, "callbacks.report.sibling")

    @property
    def directory(self) -> Path:
        """The run's folder. With `tracking=none` it is the current folder."""
        return Path(self.hydra.runtime.output_dir)

    @property
    def has_directory(self) -> bool:
        """Whether the run has a folder. A configuration that was only composed has none."""
        return not OmegaConf.is_missing(self.hydra.runtime, "output_dir")

    @property
    def has_own_directory(self) -> bool:
        """Whether Hydra has created the folder for this run alone, not for a sweep or an earlier attempt."""
        return not self.is_job and self.hydra.output_subdir is not None

    @property
    def has_new_directory(self) -> bool:
        """Whether the folder's name contains the time, so that repeating the command gives a new folder."""
        return not self.is_job and "${now:" in str(OmegaConf.to_container(self.hydra.run))

    def move_to(self, directory: Path) -> None:
        """Switch the run to the folder of an earlier attempt."""
        with read_write(self.hydra):
            self.hydra.runtime.output_dir = str(directory)
            self.hydra.output_subdir = None

    @property
    def choices(self) -> Mapping[str, Any]:
        """The option of each group, such as {"algorithm": "ddp", "algorithm/optimizer": "adam"}."""
        return self.hydra.runtime.choices

    @property
    def sources(self) -> Sequence[Any]:
        """All places in which Hydra looks for options, for `harness.settings.options.option_files`."""
        return self.hydra.runtime.config_sources

    @property
    def config_dirs(self) -> list[str]:
        """The folders that --config-dir names, as absolute paths."""
        return [source.path for source in self.sources if source.provider == "command-line"]

    @property
    def overrides(self) -> list[str]:
        """The settings and options that were typed, without Hydra's own."""
        return replace_overrides(as_written(self.hydra.overrides.task), self.added)

    def add_overrides(self, overrides: Sequence[str]) -> Invocation:
        """Return the same invocation with further overrides, which replace the typed ones of their keys."""
        return Invocation(self.config, (*self.added, *overrides))

    @property
    def slurm_overrides(self) -> list[str]:
        """The typed settings that have sent this job to Slurm, which a printed command must keep."""
        return select_slurm_overrides(self.hydra.overrides.hydra)

    @property
    def arguments(self) -> list[str]:
        """The arguments of a command line that composes the run again."""
        search_paths = [override for override in self.hydra.overrides.hydra if override.startswith("hydra.searchpath=")]
        flags = []
        for path in self.config_dirs:
            flags += ["--config-dir", path]
        for source in self.sources:
            if source.provider == "main" and source.schema == "file" and Path(source.path).resolve() != CONF.resolve():
                flags += ["--config-path", source.path]
        if self.hydra.job.config_name not in ("config", None):
            flags += ["--config-name", self.hydra.job.config_name]
        pairs = zip(as_written(self.hydra.overrides.task), unless_read(self.hydra.overrides.task), strict=True)
        overrides = [resolved if "${now:" in written else written for written, resolved in pairs]
        return [*flags, *search_paths, *overrides]

    @property
    def varied(self) -> dict[str, Any]:
        """The settings that the sweep varies, with this job's values."""
        return varied_in(self.hydra)

    @property
    def direction(self) -> object:
        """The direction in which the sweeper optimises; None for a sweeper that only runs its jobs."""
        return self.hydra.sweeper.get("direction")


def make_current(config: DictConfig) -> None:
    """Make a configuration, which includes Hydra's own section, the current run's."""
    HydraConfig.instance().set_config(config)


@contextmanager
def restored() -> Iterator[None]:
    """Restore Hydra's global configuration when the block ends, undoing any `make_current`."""
    before = HydraConfig.instance().cfg
    try:
        yield
    finally:
        HydraConfig.instance().cfg = before
