# The run's own files only: manifest.json, history.jsonl, summary.json
_target_: harness.records.tracking.Files
