"""Imports the module that registers a resolver or a structured config in a *study*, a user's folder of options.

A Hydra application imports its own modules before it composes. Twinclock cannot import all modules of a study, since
some may be scripts. So it waits until a name is missing, and imports only a module whose source registers that name.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra.errors import HydraException, MissingConfigException
from omegaconf import DictConfig, OmegaConf

from harness.data_files import reads
from harness.environment.patching import patch
from harness.errors import UserError, describe_error
from harness.settings.build import seed_users_import
from harness.settings.folders import folders
from harness.settings.precedence import is_ours

_RESOLVER = re.compile(r"\$\{\s*([\w.-]+)\s*:")
_REGISTERS_RESOLVER = r"register_(new_)?resolver"
_REGISTERS_CONFIG = r"ConfigStore|add_to_hydra_store"


def import_registrations_on_demand() -> None:
    """Make Hydra look into the modules of the user's folders for a resolver or an option that it lacks."""
    load_configuration = ConfigLoaderImpl.load_configuration

    def load(
        loader: ConfigLoaderImpl, config_name: str | None, overrides: list[str], *arguments: Any, **options: Any
    ) -> DictConfig:
        studies = _list_studies(loader, overrides)
        try:
            config = load_configuration(loader, config_name, overrides, *arguments, **options)
        except HydraException as error:
            if not _import_missing_option(studies, error):
                raise
            return load(loader, config_name, overrides, *arguments, **options)  # try again after the import
        used_resolvers = _RESOLVER.findall(str(OmegaConf.to_container(config))) if studies else []
        for name in used_resolvers:
            if not OmegaConf.has_resolver(name) and name not in ("now", "hydra", "python_version"):  # Hydra's own
                _import_registering_modules(studies, _REGISTERS_RESOLVER, name)
        return config

    patch(ConfigLoaderImpl, "load_configuration", load)


def explain_unknown_resolver(text: str) -> str:
    """Return a sentence for OmegaConf's message about an unknown resolver; "" for any other message."""
    match = re.search(r"Unsupported interpolation type ([\w.-]+)", text)
    if not match:
        return ""
    call = f'OmegaConf.register_new_resolver("{match[1]}", ...)'
    return f"${{{match[1]}:...}} names no resolver: call {call} in a module in the folder of --config-dir"


def _list_studies(loader: ConfigLoaderImpl, overrides: Sequence[str]) -> list[Path]:
    """Return the user's folders of options; [] if the loader is that of another application."""
    sources = loader.get_sources()
    if not any(map(is_ours, sources)):
        return []
    config_dirs = [Path(source.path) for source in sources if source.provider == "command-line"]
    return [folder.absolute() for folder in (*config_dirs, *folders(overrides)[1:])]  # the first of `folders` is conf/


def _import_missing_option(studies: Sequence[Path], error: HydraException) -> bool:
    """Import the modules that may register the option or group that Hydra has not found. Return whether any was new."""
    if isinstance(error, MissingConfigException):
        missing = error.missing_cfg_file
    else:
        unknown_group = re.search(r"Could not override '([\w/]+)", str(error))
        missing = unknown_group[1] if unknown_group else None
    return bool(missing) and _import_registering_modules(studies, _REGISTERS_CONFIG, str(missing).rpartition("/")[2])


def _import_registering_modules(studies: Sequence[Path], call: str, name: str) -> bool:
    """Import the modules whose source matches the pattern `call` and has `name`. Return whether any of them was new.

    Raises:
        UserError: if such a module fails.
    """
    has_imported = False
    for study in studies:
        for file in _list_modules(study):
            source = file.read_text("utf-8", "replace")
            module = ".".join(file.relative_to(study).with_suffix("").parts).removesuffix(".__init__")
            if module in sys.modules or not (re.search(call, source) and re.search(rf"\b{re.escape(name)}\b", source)):
                continue
            if str(study) not in sys.path:
                sys.path.append(str(study))
            reads.watch(module)
            try:
                with seed_users_import(module):
                    import_module(module)
            except Exception as error:  # importing runs the user's code
                reason = describe_error(error)
                raise UserError(f"{file} may register {name}, and cannot be imported ({reason}): correct it") from error
            has_imported = True
    return has_imported


def _list_modules(folder: Path) -> Iterator[Path]:
    """Yield the Python files of a folder and of its packages."""
    yield from sorted(file for file in folder.glob("*.py") if file.stem.isidentifier() and file.is_file())
    for marker in sorted(folder.glob("*/__init__.py")):
        yield from _list_modules(marker.parent)
