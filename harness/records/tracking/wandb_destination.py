"""Sends offline runs to one project of one team on one server, unless they are there already.

The server says which runs it has, and how many of their rows. A run's marker file says whether they are up to date:
`wandb sync` creates it empty, we list in it the destinations that have got the run, and a change of the run deletes it.
The server may count rows minutes late, so only the next upload checks the count.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.records.tracking.wandb_sync import count_rows, find_marker, sync_folders
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

MOST_COPIES = 20  # the most ids under which one run is sent

Folders = Mapping[str, Sequence[Path]]  # the offline folders of some runs, by their ids
Present = Mapping[str, float]  # the number of rows of each run that a server has; infinite if it does not tell


@dataclass
class Destination:
    """A project on a server. Use it within `uploading`, which explains its errors.

    Args:
        find_present: asks the server which of some ids the project has.
        is_default: whether a plain `wandb sync`, whose marker is empty, would have sent the runs here.
        num_sent: the number of runs that have been uploaded so far.
    """

    server: str
    entity: str
    project: str
    find_present: Callable[[Sequence[str]], Present]
    is_default: bool = True
    num_sent: int = 0

    def send(self, runs: Folders, *options: str) -> list[str]:
        """Upload missing or outdated runs with `wandb sync OPTIONS`. Return the ids of those deleted on the server."""
        present = self.find_present(list(runs))
        waiting = {}
        for run_id, folders in runs.items():
            for folder in folders:
                server_lacks_rows = present.get(run_id, -1) < count_rows(folder)  # -1: it lacks even a run without rows
                if server_lacks_rows or not self._has_got(folder):
                    waiting[folder] = run_id
        deleted = self._sync(waiting, options)
        return [run_id for run_id, folders in runs.items() if deleted.intersection(folders)]

    def send_or_replace(self, runs: Folders) -> dict[str, str]:
        """Upload runs, and map their ids to the server's. W&B refuses a deleted run's id, so a copy gets ID-2, ID-3."""
        present = self.find_present([copy for run_id in runs for copy in _name_copies(run_id)])
        replaced = [run_id for run_id in runs if present.keys() & _name_copies(run_id)]  # these have a copy already
        deleted = self.send({run_id: runs[run_id] for run_id in runs if run_id not in replaced})
        ids = {run_id: run_id for run_id in runs}
        for run_id in (*replaced, *deleted):
            ids[run_id] = self._send_copy(run_id, runs[run_id], present)
        return ids

    @property
    def _address(self) -> str:
        return f"{self.server}/{self.entity}/{self.project}"

    def _send_copy(self, run_id: str, folders: Sequence[Path], present: Present) -> str:
        """Upload a run under a copy's id, and return that id. Copies that the server has already are tried first."""
        for copy in sorted(_name_copies(run_id), key=lambda copy: copy not in present):  # False sorts first
            deleted = self.send({copy: folders}, f"--id={copy}")
            if not deleted:
                return copy
        raise RuntimeError(f"the run {run_id} was deleted {MOST_COPIES} times")

    def _has_got(self, folder: Path) -> bool:
        """Return whether a folder's marker says that this destination has the run as it is now."""
        marker = find_marker(folder)
        if not marker.exists():
            return False
        addresses = marker.read_text("utf-8").splitlines()
        return self._address in addresses if addresses else self.is_default  # empty after a plain `wandb sync`

    def _sync(self, ids: Mapping[Path, str], options: Sequence[str]) -> set[Path]:
        """Upload folders whatever their markers say, and return the deleted ones. `ids` has their ids on the server."""
        if not ids:
            return set()
        markers = [find_marker(folder) for folder in ids]
        old_texts = {marker: marker.read_text("utf-8") for marker in markers if marker.exists()}
        # These markers list this destination, although it lacks rows. If the upload fails, they are not restored.
        disproved = {find_marker(folder) for folder in ids if self._has_got(folder)}
        options = [*options, f"--entity={self.entity}", f"--project={self.project}"]
        progress = Progress(Terminal(stderr=True))
        try:
            for marker in old_texts:  # `wandb sync` would skip a folder that has a marker
                marker.unlink()
            with progress.phase(f"uploading to {self.entity}/{self.project}", len(ids), "runs", "") as show_count:
                return set(sync_folders(list(ids), options=options, show_count=show_count))
        finally:
            for marker in markers:
                if marker.exists() and not marker.read_bytes():  # `wandb sync` has just uploaded the folder
                    marker.write_text(f"{old_texts.get(marker, '')}{self._address}\n", "utf-8")
                    self.num_sent += 1
                elif marker in old_texts and (marker.exists() or marker not in disproved):
                    # The folder was not uploaded. Its marker is missing, or `sync_folders` wrote "deleted" into it.
                    marker.write_text(old_texts[marker], "utf-8")


def _name_copies(run_id: str) -> list[str]:
    return [f"{run_id}-{number}" for number in range(2, MOST_COPIES + 1)]
