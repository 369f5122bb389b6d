"""Reads the jobs of a sweep that an earlier release has stored in another way."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.records.migrations import formats

type Overrides = tuple[str, ...]
# Returns the jobs of some combinations. The second argument says whether they may drop settings that they lack.
type Fit = Callable[[Sequence[Overrides], bool], Sequence[Overrides]]

_FITS = "settings_fit_options"  # from release 0.6 on, a job has dropped the settings that its options lack


def recover_jobs(
    content: Mapping[str, Any],
    directory: Path,
    ended_folders: Mapping[int, str],
    combinations: Sequence[Overrides],
    fit: Fit,
) -> list[dict[str, Any]]:
    """Return the entry `jobs` for a `sweep.json` of release 0.9 or earlier, which numbered jobs by their position.

    Args:
        ended_folders: the folders of the jobs in the sweep's journal, by their numbers.
        combinations: the overrides of each combination of the sweep's values.
    """
    folders = {}
    for folder in directory.glob("[0-9]*-*"):  # the journal lacks a job that was killed
        folders[folder.name.partition("-")[0]] = folder.name
    for number, name in ended_folders.items():
        folders[str(number)] = name
    may_omit = _FITS in content or formats.KEY in content
    if may_omit:  # these releases ran a repeated value once
        combinations = list(dict.fromkeys(combinations))
    jobs = enumerate(fit(combinations, may_omit))
    return [{"overrides": overrides, "folder": folders.get(str(number), "")} for number, overrides in jobs]
