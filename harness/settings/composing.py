"""Composes a configuration from overrides as users type them. It imports nothing heavy.

Importing this module prepares Hydra for conf/, with our resolvers, the precedence of users' options, and caches.
"""

import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from hydra import compose, initialize_config_dir
from omegaconf import DictConfig

from harness.errors import require
from harness.settings import (
    arguments,
    hydra_cache,
    hydra_parser,
    nesting,
    omegaconf_speed,
    precedence,
    registrations,
    resolvers,
)
from harness.settings.folders import CONF
from harness.settings.invocation import make_current


def composed(overrides: Sequence[str], config_dir: Path | None = None, as_hydra: bool = False) -> DictConfig:
    """Return the configuration of `conf/` with these overrides, for a command that Hydra does not run.

    Args:
        overrides: as on Hydra's command line.
        config_dir: a folder with option groups and modules of the user's own.
        as_hydra: whether to set Hydra's own configuration too, which `Invocation.current` reads.

    Raises:
        UserError: if there is no such folder.
        HydraException, OmegaConfBaseException: for a mistake in the overrides; `mistakes.sentence` explains it.
    """
    quoted_overrides = [quoted(override) for override in overrides]
    if config_dir is not None:
        require(config_dir.is_dir(), "--config-dir", "must be a folder", str(config_dir))
        if str(config_dir.resolve()) not in sys.path:
            sys.path.append(str(config_dir.resolve()))
        quoted_overrides.append(f"hydra.searchpath=['file://{config_dir.resolve()}']")
    with initialize_config_dir(str(CONF), version_base="1.3"):
        config = compose("config", quoted_overrides, return_hydra_config=as_hydra)
    if as_hydra:
        make_current(config)
    return config


def quoted(override: str) -> str:
    """Rewrite an override for Hydra: let a mapping add new keys, and quote values of the form name(...).

    Values with characters that Hydra accepts only in quotes, as in names of files, are quoted too, after ~ is replaced
    by the user's home. Names of Hydra's own functions keep their meaning. Unknown keys are refused later, when the
    component is built.

    >>> quoted("hardware.stragglers={3: 4.0}")
    '++hardware.stragglers={3: 4.0}'
    >>> quoted("hardware.compute.jitter=none,lognormal(0.2)"), quoted("seed=range(3)")
    ("hardware.compute.jitter=none,'lognormal(0.2)'", 'seed=range(3)')
    >>> quoted("problem.path=données (2).txt")
    "problem.path='données (2).txt'"
    """
    nesting.check_brackets(override, override.partition("=")[0][:60])
    # A setting of `measured` may hold overrides itself, so its whole value is quoted.
    if command := re.fullmatch(r"(\+*measured\.\w+=)(?!['\"])(.*=.*)", override, re.DOTALL):
        return command[1] + _quote_text(command[2])
    if re.match(r"[a-z_]+\.[\w.]+=\{", override):  # a mapping
        return f"++{override}"
    if re.search(rf"[=,]\s*({HYDRA_FUNCTIONS})\(", override):
        return override
    calls_quoted = re.sub(r"(?<=[=,])([a-z_]+\([^()'\"]*\))", r"'\1'", override)
    # Lists, mappings and overrides that have quotes already are left as they are.
    if not re.match(r"\+*[\w./@]+=(?![\[{])", calls_quoted) or re.search(r"[=,]\s*['\"]", calls_quoted):
        return calls_quoted
    return _UNUSUAL.sub(lambda value: _quote_text(os.path.expanduser(value[0])), calls_quoted)


def _quote_text(text: str) -> str:
    mark = '"' if "'" in text else "'"
    return f"{mark}{text}{mark}"


_OTHERS = r"[^,\[\]{}]*"  # characters that do not end a value
# This matches a whole value that has an unescaped character which Hydra accepts only in quotes.
_UNUSUAL = re.compile(rf"(?<=[=,]){_OTHERS}(?<!\\)[^\w\s/\\+.$%*@?|:=,\[\]{{}}-]{_OTHERS}", re.ASCII)
HYDRA_FUNCTIONS = "choice|range|interval|glob|shuffle|sort|tag|int|float|str|bool|json_str|extend_list"


hydra_parser.allow_lazy_help()
resolvers.register()
precedence.prefer_users_options()
arguments.leave_presets_to_jobs()
hydra_cache.cache_compositions()
omegaconf_speed.speed_up()
nesting.limit_nesting()
registrations.import_registrations_on_demand()
