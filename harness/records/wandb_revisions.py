"""Replaces the summaries of runs that have ended on Weights & Biases.

An online run is resumed. An offline one gets a further part without rows, which `wandb sync` uploads after the first.
"""

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from harness.errors import UserError
from harness.records import wandb_runs
from harness.records.canonical import plain
from harness.records.manifest import RunInfo
from harness.records.tracking import WandB
from harness.records.wandb_tracker import begin_run


@dataclass(frozen=True)
class Revision:
    """The new summary of a run.

    Args:
        settings: the W&B settings with which the run was tracked.
        removed: keys of the earlier summary that the new one lacks.
    """

    settings: WandB
    info: RunInfo
    summary: Mapping[str, Any]
    removed: Sequence[str]

    @property
    def id(self) -> str:
        """The id of the run on W&B."""
        return self.settings.run_id(self.info.id)


def revise(revisions: Sequence[Revision]) -> Iterator[str]:
    """Write new summaries, offline if the server lacks the run or refuses. Yield instructions for the user.

    Raises:
        UserError: if the summaries cannot be written offline either.
    """
    known = [each for each in revisions if wandb_runs.folders(each.settings, each.id)]
    online = [
        each for each in known if each.settings.mode == "online" and not wandb_runs.unsent(each.settings, each.id)
    ]
    done: set[str] = set()
    with suppress(UserError):  # stop at the first failure, so that the others do not wait for the server
        _write(online, done)
    offline = [replace(each, settings=replace(each.settings, mode="offline")) for each in known if each.id not in done]
    _write(offline, done)
    if offline:
        folder = shlex.quote(os.path.relpath(Path(offline[0].settings.directory, "wandb")))
        yield f"the new summaries are further offline parts; to upload all offline runs: wandb sync {folder}"


def _write(revisions: Sequence[Revision], done: set[str]) -> None:
    """Write revisions that share one mode through one W&B service, and add their ids to `done`."""
    if not revisions:
        return
    with wandb_runs.uploading(revisions[0].settings, "the new summaries"):
        for each in revisions:
            run = begin_run(each.settings, each.info, resumes=True)
            try:
                # W&B can remove a key only if this offline part has set it.
                run.summary.update(plain(each.summary) | dict.fromkeys(each.removed, ""))
                for key in each.removed:
                    del run.summary[key]
            finally:
                run.finish()
            done.add(each.id)
