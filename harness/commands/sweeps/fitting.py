"""Applies each setting of a sweep or a tuning to the combinations whose options have it.

An option is a chosen file of a config group, such as `algorithm=all_reduce`. If a sweep has that one beside
`parameter_server`, and `algorithm.consistency=synchronous,asynchronous`, all-reduce runs once, without that setting.
Only an attempt to build a run shows which settings an option has, since users' files and classes may add some.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from hydra.errors import ConfigCompositionException

from harness.environment.hidden import scrubbed
from harness.errors import UnknownSetting
from harness.settings.mistakes import MISTAKES, sentence

type Attempt[Built] = Callable[[Sequence[str], int], Built]


@dataclass(frozen=True)
class Fitted[Built]:
    """One combination of values, without the settings that its options lack.

    Args:
        built: what the attempt has returned for the remaining overrides; None if they are refused.
        refusal: why the combination cannot run, in one sentence; "" if it can.
        lacking: by the key of each override that was left out, the error that it causes in a single run.
    """

    overrides: tuple[str, ...]
    built: Built | None = None
    refusal: str = ""
    lacking: Mapping[str, str] = field(default_factory=dict)


def fit_settings[Built](
    combinations: Iterable[Sequence[str]], attempt: Attempt[Built], may_omit: bool = True
) -> list[Fitted[Built]]:
    """Return the combinations without the settings that their options lack.

    Combinations that become equal appear once. One that was typed several times, as with `seed=0,0,0`, stays repeated.
    A setting that no runnable combination has is a mistake, and the result then holds only refusals.

    Args:
        attempt: builds a run, given its overrides and its index in the result, or raises one of `MISTAKES`.
        may_omit: False to refuse a combination that lacks a setting.
    """
    attempts: dict[tuple[str, ...], tuple[Fitted[Built], str]] = {}  # the cached results of `_try_overrides`
    distinct: dict[tuple[tuple[str, ...], int], Fitted[Built]] = {}  # by the remaining overrides and the repetition
    times_typed = Counter[tuple[str, ...]]()  # numbers the repetitions of a combination, as with `seed=0,0,0`
    for typed in map(tuple, combinations):
        times_typed[typed] += 1
        overrides = typed
        lacking: dict[str, str] = {}
        while True:  # drop the unknown key and the keys below it (for "a.b", also "a.b.c"), and try again
            if overrides not in attempts:
                attempts[overrides] = _try_overrides(overrides, len(distinct), attempt)
            fitted, unknown_key = attempts[overrides]
            keys_to_drop = [key for key in map(_read_key, overrides) if f"{key}.".startswith(f"{unknown_key}.")]
            if not may_omit or not keys_to_drop:
                break
            lacking |= dict.fromkeys(keys_to_drop, fitted.refusal)
            overrides = tuple(word for word in overrides if _read_key(word) not in keys_to_drop)
        distinct.setdefault((overrides, times_typed[typed]), replace(fitted, lacking=lacking))
    return _refuse_unused_setting(list(distinct.values()))


def explain_omissions(combinations: Sequence[Fitted]) -> Iterator[str]:
    """Yield a sentence for each setting that some combinations run without. It names the options that have it.

    >>> ddp = Fitted(("algorithm=ddp", "seed=0"), lacking={"algorithm.period": ""})
    >>> [*explain_omissions([ddp, Fitted(("algorithm=local_sgd", "seed=0", "algorithm.period=2"))])]
    ['algorithm.period applies only to algorithm=local_sgd, since the other choices have no such setting']
    """
    runnable = [fitted for fitted in combinations if not fitted.refusal]
    keys_by_owners: dict[str, list[str]] = {}
    for key in dict.fromkeys(key for fitted in runnable for key in fitted.lacking):
        having = [_read_values(fitted) for fitted in runnable if key not in fitted.lacking]
        others = [_read_values(fitted) for fitted in runnable if key in fitted.lacking]
        keys_by_owners.setdefault(_name_owners(having, others), []).append(key)
    for owners, keys in keys_by_owners.items():
        verb = "applies" if len(keys) == 1 else "apply"
        yield scrubbed(f"{' and '.join(keys)} {verb} only to {owners}, since the other choices have no such setting")


def _try_overrides[Built](overrides: tuple[str, ...], index: int, attempt: Attempt[Built]) -> tuple[Fitted[Built], str]:
    """Return the result of an attempt, and the unknown key at which it has failed, or ""."""
    try:
        return Fitted(overrides, attempt(overrides, index)), ""
    except MISTAKES as error:
        return Fitted(overrides, refusal=scrubbed(sentence(error, overrides))), _find_unknown_key(error)


def _find_unknown_key(error: BaseException | None) -> str:
    """Return the setting or group that an error, or one of its causes, reports as unknown; "" for other errors."""
    if error is None:
        return ""
    if isinstance(error, UnknownSetting):
        return error.field
    match = re.match(r"Could not override '([^']+)'", str(error))
    return match[1] if match and isinstance(error, ConfigCompositionException) else _find_unknown_key(error.__cause__)


def _refuse_unused_setting[Built](combinations: list[Fitted[Built]]) -> list[Fitted[Built]]:
    """Return the combinations, or only refusals if all that can run lack the same setting."""
    runnable = [fitted for fitted in combinations if not fitted.refusal]
    candidates = runnable or combinations  # if none can run, a setting that all of them lack is still the mistake
    suspect_keys = candidates[0].lacking if candidates else {}  # a key that all lack is also lacking in the first
    for key in suspect_keys:
        if all(key in fitted.lacking for fitted in candidates):
            # Refused combinations may have the setting. Then report their own mistake, such as a wrong value.
            having = [fitted for fitted in combinations if key not in fitted.lacking]
            return having or [replace(fitted, built=None, refusal=fitted.lacking[key]) for fitted in combinations]
    return combinations


def _name_owners(having: Sequence[Mapping[str, str]], others: Sequence[Mapping[str, str]]) -> str:
    """Return the values that tell the combinations with a setting from the others, such as "algorithm=ddp,fsdp"."""
    distinctive = []
    for key in having[0]:
        values = list(dict.fromkeys(job[key] for job in having if key in job))
        if any(job[key] not in values for job in others if key in job):
            distinctive.append(f"{key}={','.join(values)}")
    return " ".join(distinctive) or "some of the combinations"


def _read_values(combination: Fitted) -> dict[str, str]:
    return {_read_key(override): override.partition("=")[2] for override in combination.overrides}


def _read_key(override: str) -> str:
    return override.partition("=")[0].lstrip("+")
