"""Makes a folder of links, in which `wandb leet` shows some runs together, under short names.

Leet lists the entries of one folder that begin with "run-", and shows about thirty characters of each. It takes a
run's id from what follows "run-<date>_<time>-" anywhere in the name, so a label may come before that. Such entries are
sorted by name (core/internal/leet/workspacedirwatcher.go and model.go in W&B's source). It draws the runs that the
folder's `.wandb-leet.json` lists as selected, and else only the first (pull request 12887 of wandb/wandb).
"""

import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from harness.environment.whole_files import replace_text
from harness.records.tracking.wandb_content import shorten_name

LABEL_WIDTH = 28  # a label is padded to this width, so that leet cuts off the rest of the name
MAX_LABEL = 80
SEPARATOR = re.compile(r"[(),/\s]|(?<!\de)(?<!=)-")  # splits a name into words, but not at the minus of 1e-05 or x=-1


def link_runs(view: Path, jobs: Mapping[Path, str], baselines: Mapping[Path, str]) -> None:
    """Replace the links in the folder `view`, and select them all. Both mappings have runs' names by their folders.

    Raises:
        OSError: if the folder cannot be written, or its file system has no links.
    """
    labels = label_runs(list(jobs.values()))
    labels += [f"baseline {label}" for label in label_runs(list(baselines.values()))]
    view.mkdir(parents=True, exist_ok=True)
    for link in view.glob("run-*"):
        link.unlink()
    names = []
    digits = len(str(len(labels)))
    for number, (folder, label) in enumerate(zip([*jobs, *baselines], labels, strict=True), 1):
        name = f"run-{number:0{digits}} {shorten_name(label, MAX_LABEL):{LABEL_WIDTH}} {folder.name}"
        (view / name).symlink_to(os.path.relpath(folder.resolve(), view.resolve()))
        names.append(name)
    replace_text(view / ".wandb-leet.json", json.dumps({"selected_runs": names}))


def label_runs(names: Sequence[str]) -> list[str]:
    """Return for each name the words that tell it from the others. Of words in exactly the same runs, the first stays.

    >>> label_runs(["real-ddp(learning_rate=1e-05)-cpu-w2-s0", "sim-ddp(learning_rate=1e-05)-here-w2-s0",
    ...             "sim-ddp(learning_rate=0.1)-here-w2-s0"])
    ['real lr=1e-05', 'sim lr=1e-05', 'sim lr=0.1']
    """
    words_by_run = [list(filter(None, SEPARATOR.split(name))) for name in names]
    runs_by_word: dict[str, set[int]] = {}
    for number, words in enumerate(words_by_run):
        for word in words:
            runs_by_word.setdefault(word, set()).add(number)
    labels = []
    for name, words in zip(names, words_by_run, strict=True):
        seen_groups = [set(range(len(names)))]  # begins with all runs, so that a word in every name is left out
        label_words = []
        for word in words:
            if runs_by_word[word] not in seen_groups:
                seen_groups.append(runs_by_word[word])
                label_words.append(_abbreviate(word))
        labels.append(" ".join(label_words) or name.replace("/", " "))
    return labels


def _abbreviate(word: str) -> str:
    """Shorten a setting with underscores to its initials: "algorithm.learning_rate=0.1" becomes "lr=0.1"."""
    setting, _, value = word.rpartition("=")
    parts = setting.rpartition(".")[2].split("_")
    if len(parts) == 1:
        return word
    return f"{''.join(part[:1] for part in parts)}={value}"
