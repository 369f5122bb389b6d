"""Reads an offline run of W&B with W&B's own protobuf classes."""

import json
from dataclasses import dataclass
from pathlib import Path

from wandb.proto.wandb_internal_pb2 import Record

from harness.records.tracking.wandb_log import read_records


@dataclass(frozen=True)
class Offline:
    folder: Path
    run: object
    config: dict
    rows: list
    summary: dict
    files: list
    exit_codes: list

    def read_file(self, value):
        """Return the JSON in the file that a logged value names, which must be among the files to upload."""
        assert value["path"] in self.files
        return json.loads((self.folder / "files" / value["path"]).read_text())


def read_offline(directory, run_id="*"):
    """Return the only offline run in `directory/wandb` that has this id."""
    (file,) = directory.glob(f"wandb/offline-run-*/run-{run_id}.wandb")
    records = [*map(Record.FromString, read_records(file.read_bytes()))]
    rows = [_values(each.history.item) for each in records if each.HasField("history")]
    summary = _values(item for each in records for item in each.summary.update)
    files = [item.path for each in records for item in each.files.files]
    exit_codes = [record.exit.exit_code for record in records if record.HasField("exit")]
    run = records[0].run
    return Offline(file.parent, run, _values(run.config.update), rows, summary, files, exit_codes)


def _values(items):
    return {item.key: json.loads(item.value_json) for item in items}
