"""Supports configurations composed without `hydra.main`, as by `hydra.compose`, which lack a folder and choices."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, cast

from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra._internal.utils import create_config_search_path, get_args_parser
from hydra.core.config_search_path import SearchPathQuery
from hydra.core.utils import setup_globals
from hydra.types import RunMode
from omegaconf import DictConfig, OmegaConf, open_dict, read_write

from harness.errors import UserError
from harness.records.canonical import differences
from harness.records.class_defaults import TAGGED
from harness.settings import composing  # noqa: F401 - prepares Hydra for the caller's `hydra.compose`
from harness.settings.arguments import is_override, read_setting_key, select_options
from harness.settings.folders import CONF
from harness.settings.invocation import Invocation, make_current, restored
from harness.settings.mistakes import MISTAKES
from harness.settings.options import option_files, with_parts

GROUPS = ("algorithm", "hardware", "problem", "data", "tracking")


@contextmanager
def as_hydra_run(config: DictConfig) -> Iterator[None]:
    """Set Hydra's global configuration within this block, as `hydra.main` would, unless it is already set.

    Raises:
        UserError: if a component is not of a class that conf/ names.
    """
    if Invocation.current().config is not None:
        yield
        return
    setup_globals()
    with restored():
        _compose_as_current([])  # `_find_nearest_option` takes the folders of options from the current configuration
        stand_in = _compose_as_current([f"{group}={_find_nearest_option(config[group], group)}" for group in GROUPS])
        stand_in.runs_dir = config.runs_dir
        with read_write(stand_in.hydra), open_dict(stand_in.hydra):
            stand_in.hydra.runtime.choices = {group: stand_in.hydra.runtime.choices[group] for group in GROUPS}
            stand_in.hydra.job.config_name = None  # the files and overrides are unknown, so no default is adjusted
            directory = Path(stand_in.hydra.run.dir).absolute()
            stand_in.hydra.mode = RunMode.RUN
            stand_in.hydra.runtime.output_dir = str(directory)
        make_current(stand_in)
        yield


def composed_as_typed(arguments: Sequence[str]) -> DictConfig | None:
    """Return the result of `composed_command`; None if the command line has a mistake."""
    try:
        return composed_command(arguments)
    except (*MISTAKES, ValueError):
        return None


def name_stored_problem(arguments: Sequence[str], manifest: Mapping[str, Any]) -> list[str]:
    """Return the override that keeps a stored run's problem, if its command would take another one today; else []."""
    stored = dict(zip(TAGGED, manifest.get("tags", ()), strict=False)).get("problem")
    if stored is None or "problem" in map(read_setting_key, filter(is_override, arguments)):
        return []
    config = composed_as_typed(select_options(arguments))
    return [f"problem={stored}"] if config and config.hydra.runtime.choices.get("problem") != stored else []


def composed_command(arguments: Sequence[str]) -> DictConfig:
    """Return the configuration of a single run's command line, without building what it names."""
    return load_command(arguments, RunMode.RUN)[1]


def load_command(arguments: Sequence[str], mode: RunMode) -> tuple[ConfigLoaderImpl, DictConfig]:
    """Return the loader that Hydra would make for a command line, and the configuration of the run or the sweep."""
    parsed = get_args_parser().parse_known_args(sorted(arguments, key=is_override))[0]  # the overrides go last
    path = create_config_search_path(str(CONF.parent / (parsed.config_path or CONF)))
    if parsed.config_dir is not None:
        path.prepend("command-line", f"file://{Path(parsed.config_dir).absolute()}", SearchPathQuery(provider="schema"))
    loader = ConfigLoaderImpl(path)
    return loader, loader.load_configuration(parsed.config_name or "config", parsed.overrides, mode)


def _compose_as_current(choices: list[str]) -> DictConfig:
    config = ConfigLoaderImpl(create_config_search_path(str(CONF))).load_configuration("config", choices, RunMode.RUN)
    make_current(config)
    return config


def _find_nearest_option(node: DictConfig, group: str) -> str:
    """Return the option that has a component's class, and differs from it in the fewest settings."""
    files = sorted(option_files(Invocation.current().sources, group))
    options = {file.stem: _convert_to_dict(with_parts(file, group)) for file in files}
    settings = _convert_to_dict(node)
    target = str(settings.get("_target_"))
    same_class = [name for name, option in options.items() if option.get("_target_") == target]
    if same_class:
        return min(same_class, key=lambda name: len(list(differences(options[name], settings))))
    fix = "use twinclock.run(..., config_dir=FOLDER)"
    raise UserError(f"{group}._target_={settings.get('_target_')} is not that of an option in conf/: {fix}")


def _convert_to_dict(node: DictConfig) -> dict[str, Any]:
    return cast(dict, OmegaConf.to_container(node))
