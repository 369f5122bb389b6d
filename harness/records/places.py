"""Records where a run and its project were, and finds the project's files after it was moved or copied."""

import glob
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Any, Self

import yaml

from harness.environment.hidden import scrubbed, unscrubbed
from harness.environment.working_directory import project_folder
from harness.records.mentions import existing

KEY = "places"
MOST_FILES = 20  # the most files of each kind that a record lists


def places_entry(folder: Path, option_folders: Sequence[Path], *mentioned: Iterable[str]) -> dict[str, Any]:
    """Return the manifest entry with which a record finds its project again.

    Args:
        folder: the folder of the record.
        option_folders: the user's own folders of options.
        mentioned: groups of strings, some of which may name files that the run needs.
    """
    groups: list[Iterable[str]] = [map(str, options.absolute().glob("*/*.yaml")) for options in option_folders]
    groups += [sorted(existing(texts, [Path()])) for texts in mentioned]  # the files that these texts name
    files = {scrubbed(path) for group in groups for path in islice(group, MOST_FILES)}
    working = scrubbed(str(project_folder()))  # `scrubbed` hides the values of environment variables
    return {KEY: {"folder": scrubbed(os.path.abspath(folder)), "working": working, "files": sorted(files)}}


@dataclass(frozen=True)
class Places:
    """The absolute paths that a record has stored, and the record's current location.

    Args:
        now: the current folder of the record.
        folder: the folder of the record when it was written.
        working: the working directory of the recorded command.
        files: some files that the recorded command needed.
    """

    now: Path
    folder: Path
    working: Path
    files: Sequence[Path] = ()

    @classmethod
    def of(cls, directory: Path, content: Mapping[str, Any]) -> Self:
        """Read the paths from a record's content, or else from Hydra's files."""
        now = Path(os.path.abspath(directory))
        try:
            if KEY in content:
                paths = content[KEY]["folder"], content[KEY]["working"], *content[KEY]["files"]
            else:
                runtime = yaml.safe_load((now / ".hydra/hydra.yaml").read_text("utf-8"))["hydra"]["runtime"]
                paths = runtime["output_dir"], runtime["cwd"], *existing(content.get("arguments", ()), [runtime["cwd"]])
            folder, working, *files = (Path(unscrubbed(path)) for path in paths)
            return cls(now, folder, working, files)
        except OSError, LookupError, TypeError, ValueError, yaml.YAMLError:
            return cls(now, now, Path.cwd())

    def follow(self, recorded: str) -> Path:
        """Return where an absolute path is now. It stays as it is unless the record has moved."""
        return self.found(recorded) if self._has_moved else Path(recorded)

    def follow_links_(self, folder: Path) -> None:
        """Point the links in a folder at their moved targets. The new links are relative, so they survive a move."""
        for link in filter(Path.is_symlink, [*folder.iterdir(), *folder.glob("algorithm/*")]):
            recorded = link.readlink()
            target = self.follow(str(recorded)) if recorded.is_absolute() else recorded
            if target != recorded:
                new_link = link.with_name(f".{os.getpid()}")
                new_link.symlink_to(os.path.relpath(target.parent.resolve() / target.name, link.parent.resolve()))
                new_link.replace(link)

    @cached_property
    def _has_moved(self) -> bool:
        return os.path.realpath(self.folder) != os.path.realpath(self.now)

    def found(self, recorded: str | Path) -> Path:
        """Return where a recorded path is now: relative to the record, in the working directory, or unchanged.

        Of those that exist, the one that holds the most of the recorded `files` wins, and the first one on a tie.
        """
        path = Path(os.path.abspath(self.working / os.path.expanduser(recorded)))
        needed_files = [file.relative_to(path) for file in self.files if path in file.parents]

        def count_needed_files(folder: Path) -> int:
            return sum(_exists(folder / file) for file in needed_files)

        # This is the path if it has moved together with the record. If the record has not moved, it equals `path`.
        moved_path = Path(os.path.abspath(self.now / os.path.relpath(path, self.folder)))
        if self.folder.is_relative_to(path):
            # `moved_path` is a parent of the record, so it exists even if the record was moved on its own.
            has_same_layout = moved_path / self.folder.relative_to(path) == self.now
            is_candidate = has_same_layout or count_needed_files(moved_path) > 0
        else:  # an unmoved record outside its project does not show where the project is
            is_candidate = self.now != self.folder or self.folder.is_relative_to(self.working)
        candidates = [moved_path] if is_candidate else []
        if path.is_relative_to(self.working):
            candidates.append(Path.cwd() / path.relative_to(self.working))
        return max(filter(_exists, [*candidates, path]), key=count_needed_files, default=path)


def _exists(path: Path) -> bool:
    return os.path.exists(path) or ("*" in str(path) and any(glob.iglob(str(path))))
