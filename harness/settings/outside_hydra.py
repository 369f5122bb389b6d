"""Supports configurations composed without `hydra.main`, as by `hydra.compose`, which lack a folder and choices."""

from collections.abc import Iterator, Sequence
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
from harness.records.canonical import differences, is_same_class
from harness.settings import composing  # noqa: F401 - prepares Hydra for the caller's `hydra.compose`
from harness.settings.arguments import is_override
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
        _set([])
        own = _set([f"{group}={_nearest_option(config[group], group)}" for group in GROUPS])
        own.runs_dir = config.runs_dir
        with read_write(own.hydra), open_dict(own.hydra):
            own.hydra.runtime.choices = {group: own.hydra.runtime.choices[group] for group in GROUPS}
            own.hydra.job.config_name = None  # the files and overrides are unknown, so no default gives way
            own.hydra.mode, own.hydra.runtime.output_dir = RunMode.RUN, str(Path(own.hydra.run.dir).absolute())
        make_current(own)
        yield


def composed_as_typed(arguments: Sequence[str]) -> DictConfig | None:
    """Return the result of `composed_command`; None if the command line has a mistake."""
    try:
        return composed_command(arguments)
    except (*MISTAKES, ValueError):
        return None


def composed_command(arguments: Sequence[str]) -> DictConfig:
    """Return the configuration of a single run's command line, without building what it names."""
    return load_command(arguments, RunMode.RUN)[1]


def load_command(arguments: Sequence[str], mode: RunMode) -> tuple[ConfigLoaderImpl, DictConfig]:
    """Return the loader that Hydra would make for a command line, and the configuration of the run or the sweep."""
    given = get_args_parser().parse_known_args(sorted(arguments, key=is_override))[0]
    path = create_config_search_path(str(CONF.parent / (given.config_path or CONF)))
    if given.config_dir is not None:
        path.prepend("command-line", f"file://{Path(given.config_dir).absolute()}", SearchPathQuery(provider="schema"))
    loader = ConfigLoaderImpl(path)
    return loader, loader.load_configuration(given.config_name or "config", given.overrides, mode)


def _set(choices: list[str]) -> DictConfig:
    own = ConfigLoaderImpl(create_config_search_path(str(CONF))).load_configuration("config", choices, RunMode.RUN)
    make_current(own)
    return own


def _nearest_option(node: DictConfig, group: str) -> str:
    """Return the option that has a component's class, and differs from it in the fewest settings."""
    files = sorted(option_files(Invocation.current().sources, group))
    options = {file.stem: _plain(with_parts(file, group)) for file in files}
    given = _plain(node)
    target = str(given.get("_target_"))
    if kin := [name for name, option in options.items() if is_same_class(option.get("_target_", ""), target)]:
        return min(kin, key=lambda name: len(list(differences(options[name], given))))
    fix = "use twinclock.run(..., config_dir=FOLDER)"
    raise UserError(f"{group}._target_={given.get('_target_')} is not that of an option in conf/: {fix}")


def _plain(node: DictConfig) -> dict[str, Any]:
    return cast(dict, OmegaConf.to_container(node))
