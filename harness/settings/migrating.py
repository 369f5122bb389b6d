"""Passes every configuration that Hydra composes through `harness/records/migrations/configurations.py`."""

from typing import Any

from hydra._internal.config_loader_impl import ConfigLoaderImpl
from omegaconf import DictConfig, OmegaConf

from harness.environment.patching import patch
from harness.records.migrations.configurations import add_sections_, rename_targets_
from harness.settings.folders import CONF


def migrate_compositions() -> None:
    """Make Hydra return its configurations in today's form."""
    load_configuration = ConfigLoaderImpl.load_configuration

    def load(loader: ConfigLoaderImpl, *arguments: Any, **options: Any) -> DictConfig:
        config = load_configuration(loader, *arguments, **options)
        rename_targets_(config, [source.path for source in loader.get_sources() if source.scheme() == "file"])
        has_our_callback = str(OmegaConf.select(config, "hydra.callbacks.report._target_")).startswith("harness.")
        if has_our_callback and ("resume" in config or OmegaConf.select(config, "hydra.sweeper.resume")):
            add_sections_(config, CONF / "config.yaml")
        return config

    patch(ConfigLoaderImpl, "load_configuration", load)
