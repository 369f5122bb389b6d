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
from harness.settings import arguments, hydra_cache, hydra_parser, nesting, omegaconf_speed, precedence, resolvers
from harness.settings.folders import CONF
from harness.settings.invocation import make_current
from harness.settings.migrating import migrate_compositions
from harness.settings.registrations import import_registrations_on_demand
from harness.settings.secret_settings import hide_in_compositions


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
    nesting.check_brackets(override, where=override.partition("=")[0][:60])
    # A setting of `measured` may hold overrides itself, as in measured.KEY=a=1, so its whole value is quoted.
    if measured := re.fullmatch(r"(\+*measured\.\w+=)(?!['\"])(.*=.*)", override, re.DOTALL):
        return measured[1] + _quote_text(measured[2])
    if re.match(r"[a-z_]+\.[\w.]+=\{", override):  # a.b={...}: with ++, Hydra lets the mapping add new keys
        return f"++{override}"
    if re.search(rf"[=,]\s*({HYDRA_FUNCTIONS})\(", override):  # such as seed=range(3)
        return override
    calls_quoted = re.sub(r"(?<=[=,])([a-z_]+\([^()'\"]*\))", r"'\1'", override)  # f(0.2) becomes 'f(0.2)'
    sets_scalars = re.match(r"\+*[\w./@]+=(?![\[{])", calls_quoted)  # the value is neither a list nor a mapping
    if not sets_scalars or re.search(r"[=,]\s*['\"]", calls_quoted):  # leave it if a value is in quotes already
        return calls_quoted
    return _NEEDS_QUOTES.sub(lambda value: _quote_text(os.path.expanduser(value[0])), calls_quoted)


def _quote_text(text: str) -> str:
    mark = '"' if "'" in text else "'"
    return f"{mark}{text}{mark}"


_VALUE_TEXT = r"[^,\[\]{}]*"  # any characters that do not end a value
_UNUSUAL_CHARACTER = r"(?<!\\)[^\w\s/\\+.$%*@?|:=,\[\]{}-]"  # an unescaped one that Hydra accepts only in quotes
_NEEDS_QUOTES = re.compile(rf"(?<=[=,]){_VALUE_TEXT}{_UNUSUAL_CHARACTER}{_VALUE_TEXT}", re.ASCII)  # a whole value
HYDRA_FUNCTIONS = "choice|range|interval|glob|shuffle|sort|tag|int|float|str|bool|json_str|extend_list"


hydra_parser.allow_lazy_help()
resolvers.register()
precedence.prefer_users_options()
arguments.leave_presets_to_jobs()
hydra_cache.cache_compositions()
omegaconf_speed.speed_up()
nesting.limit_nesting()
import_registrations_on_demand()
migrate_compositions()
hide_in_compositions()
