"""Fills in a folder name that refers to settings, such as `${hardware.num_workers}`, with the run's actual values."""

from copy import deepcopy
from typing import Any

from omegaconf import DictConfig, OmegaConf

from harness.runner.building.components import build_unscaled_setup
from harness.runner.defaults.batch import find_num_workers
from harness.runner.settings import WORKERS
from harness.settings.folder_names import fill_in_settings_, list_named_settings
from harness.settings.invocation import make_current, restored


def name_folder_(config: DictConfig, folder: str) -> None:
    """Write the run's values into the setting with the key `folder`. If it needs any, a copy of the run is built.

    Args:
        config: the configuration of one run, with Hydra's own section.

    Raises:
        UserError: if the run cannot be built.
    """
    if not list_named_settings(config, folder):
        return
    built = deepcopy(config)
    fill_in_settings_(built, folder, lambda key: "unknown")  # the copy gets a placeholder for each value
    with restored():  # this undoes `make_current`
        make_current(built)
        setup = build_unscaled_setup(built)  # this also replaces defaults in `built`

        def find_value(key: str) -> Any:
            if key == WORKERS:
                return find_num_workers(setup)
            return OmegaConf.select(built, key, default=f"${{{key}}}")  # Hydra reports a setting that does not exist

        fill_in_settings_(config, folder, find_value)
