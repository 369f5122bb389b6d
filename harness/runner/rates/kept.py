"""Keeps the result of each search in `runs/searches/`, where later runs find it as they find their baselines.

A result is reused while its `Origin` is the same. That leaves out the machine and the seed, so a twin and further seeds
get the rate of the first run.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from harness.environment.claims import claim
from harness.environment.whole_files import explain_unwritable
from harness.records.index import key
from harness.records.record import Record
from harness.runner.baselines.origin import Origin
from harness.runner.rates.trials import CLUSTER, move_to_simulation
from harness.runner.setup import Setup

FOLDER = "searches"
FILE = "search.json"


def search_once[Found](name: str, setup: Setup, kind: type[Found], search: Callable[[], Found]) -> Found:
    """Return the kept result of a search on a setup, or else search and keep the result.

    Args:
        name: tells the searches on one setup apart.
        kind: the dataclass of the result, whose fields are numbers.
    """
    if not setup.tracking.writes_files:
        return search()
    portable = move_to_simulation(setup, CLUSTER)
    origin = Origin(replace(portable, settings=replace(portable.settings, seed=0)))
    folder = Path(setup.settings.runs_dir, FOLDER, key({name: origin.key}))
    record = Record(folder)
    with claim(str(folder)):  # a lock, since another job may be searching now
        if not origin.dependencies.changed(record):
            with suppress(OSError, TypeError, ValueError):  # the search is new, or its file is damaged
                return kind(**json.loads((folder / FILE).read_text(encoding="utf-8")))
        result = search()
        with explain_unwritable(folder):
            folder.mkdir(parents=True, exist_ok=True)
        write_fields(folder / FILE, vars(result))
        origin.dependencies.write(record)
        return result


def write_fields(file: Path, fields: dict[str, Any]) -> None:
    """Write the fields of a result as JSON, atomically."""
    Record(file.parent).attach(file.name, lambda aside: aside.write_text(json.dumps(fields), encoding="utf-8"))
