"""Limits on the sizes that users type. Beyond them a command would compute for hours before printing anything.

This module imports nothing heavy.
"""

import math
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from harness.environment.limits import count_usable_cores
from harness.errors import UserError


class Limit(NamedTuple):
    """An upper limit on a size that users set, such as the number of ranks.

    Args:
        what: the things that are counted, in the plural.
    """

    most: int
    what: str

    def check(self, count: int, cause: str, fix: str = "lower it") -> None:
        """Refuse a number above the limit.

        >>> LAYERS.check(10**6, "problem.layers")
        Traceback (most recent call last):
        ...
        harness.errors.UserError: problem.layers asks for 1,000,000 layers, and the limit is 10,000: lower it

        Args:
            cause: the setting or the place in a file that asks for this number.
        """
        if count > self.most:
            count_text = f"{count:,}" if count < 10**18 else "more than 10^18"
            raise UserError(f"{cause} asks for {count_text} {self.what}, and the limit is {self.most:,}: {fix}")


RANKS = Limit(2**19, "ranks")
SIMULATED_RANKS = Limit(2**14, "ranks that are simulated one by one")  # each rank is a thread
MIXED_WORKERS = Limit(2**12, "workers in a mixing matrix")  # finding its eigenvalues takes cubic time
MIXED_GRAPHS = Limit(10_000, "graphs in a period of gossip")  # all are drawn and multiplied before the run
PROCESSES = Limit(256, "processes")  # per core
THREADS = Limit(1024, "threads")  # per core
SOCKETS = Limit(1024, "sockets")
LAYERS = Limit(10_000, "layers")
EXPERTS = Limit(2**16, "experts")
STAGES = Limit(10_000, "stages")
MICRO_BATCHES = Limit(2**17, "micro-batches")
MODELS = Limit(100_000, "models")
SHARDS = Limit(100_000, "shards")
PREFETCHED = Limit(100_000, "prefetched batches")
WORDS = Limit(10_000_000, "words")
OBSERVATIONS = Limit(500_000, "observations")
JOBS = Limit(50_000, "jobs")
REPEATED_VALUES = Limit(20_000, "repeated values")
FILES = Limit(2_000, "files")
LEVELS = Limit(32, "levels of nesting")

MOST_SEEDS = 100  # of a tuning, and of a command that a comparison suggests
LARGE_MODEL_BYTES = 2**28  # the default of `weights.large_bytes`; see docs/reference/models.md

_OF_SETTINGS = {  # the limits, by a setting's group and the last part of its key
    "hardware": {
        "num_workers": RANKS,
        "devices_per_host": RANKS,
        "shape": RANKS,
        "num_nodes": SOCKETS,
        "sockets": SOCKETS,
    },
    "problem": {"layers": LAYERS, "blocks": LAYERS, "synthetic_words": WORDS},
    "algorithm": {
        "micro_batches": MICRO_BATCHES,
        "stages": STAGES,
        "members": MODELS,
        "trials": MODELS,
        "shards": SHARDS,
    },
    "data": {"shards": SHARDS, "prefetch": PREFETCHED},
    "loader": {"prefetch_factor": PREFETCHED},
}
# For each limit, a pattern of the keys in a configuration of transformers to which it applies.
_OF_MODELS = {LAYERS: r"(n|num|\w*coder)_(\w+_)?(layers?|blocks)", EXPERTS: r"(\w+_)?(n|num)_(\w+_)?experts"}


def check_setting(field: str, value: Any) -> None:
    """Refuse a setting such as `problem.layers` if it is beyond its limit. A list counts as its product."""
    limit = _OF_SETTINGS.get(field.partition(".")[0], {}).get(field.rpartition(".")[2])
    if limit and isinstance(value, int):
        limit.check(value, field)
    elif limit is RANKS and isinstance(value, list | tuple) and all(isinstance(factor, int) for factor in value):
        limit.check(math.prod(value), field)


def check_model_config(config: Mapping[str, Any], source: str) -> None:
    """Refuse a configuration of transformers, or of one of its parts, with too many layers or experts."""
    for key, value in config.items():
        if isinstance(value, Mapping):
            check_model_config(value, source)
        for limit, names in _OF_MODELS.items():
            if isinstance(value, int) and re.fullmatch(names, str(key)):
                limit.check(value, f"{key} of {source}")


def check_on_cores(limit: Limit, count: int, cause: str, fix: str) -> None:
    """Refuse more `PROCESSES` or `THREADS` than the limit per core allows on this process's cores."""
    cores = count_usable_cores(math.ceil)
    what = f"{limit.what} on {cores} core{'s' if cores > 1 else ''}"
    Limit(limit.most * cores, what).check(count, cause, f"{fix} ({limit.most:,} for each core at most)")
