"""Walks the serialized workspace of W&B, and checks each key that it names against the runs that its filter shows."""

import json
import warnings
from dataclasses import dataclass

from wandb_files import read_offline
from wandb_server import streamed

from harness.records.tracking import wandb_workspace


@dataclass(frozen=True)
class Logged:
    """A run as W&B has it. Its `fields` have the server's names, and each entry of its config is under "value"."""

    fields: dict
    config: dict
    summary: dict
    rows: list

    def look_up(self, section, name):
        """Return the value of a key, as the server finds it; None if the run lacks the key."""
        if section != "config":
            return {"run": self.fields, "summary": self.summary}[section].get(name)
        value = self.config
        for part in name.split("."):
            value = value.get(part) if isinstance(value, dict) else None
        return value


def read_offline_runs(directory):
    """Return all offline runs in `directory/wandb`."""
    runs = []
    for file in directory.glob("wandb/offline-run-*/run-*.wandb"):
        offline = read_offline(directory, file.stem.removeprefix("run-"))
        run = offline.run
        fields = {"name": run.run_id, "displayName": run.display_name, "group": run.run_group, "jobType": run.job_type}
        config = {key: {"value": value} for key, value in offline.config.items()}
        runs.append(Logged(fields, config, offline.summary, offline.rows))
    return runs


def read_uploaded_runs(calls):
    """Return all runs that the stand-in server has got."""
    asked_by_id = {}
    for operation, asked in calls:
        if operation == "UpsertBucket" and asked.get("name"):
            asked_by_id.setdefault(asked["name"], {}).update({key: value for key, value in asked.items() if value})
    runs = []
    for run_id, asked in asked_by_id.items():
        fields = asked | {"group": asked.get("groupName")}
        summary = streamed(calls, run_id, "wandb-summary.json")[-1]
        rows = streamed(calls, run_id, "wandb-history.jsonl")
        runs.append(Logged(fields, json.loads(asked["config"]), summary, rows))
    return runs


def select_runs(spec, runs):
    """Return the runs that pass a workspace's filter, in which AND binds more tightly than OR."""
    (run_set,) = spec["section"]["runSets"]
    alternatives = [[]]
    for condition in run_set["filters"]["filters"]:
        assert condition["op"] == "IN"
        if condition.get("connector") == "OR":
            alternatives.append([])
        alternatives[-1].append(condition)
    shown = []
    for run in runs:
        for conditions in alternatives:
            if all(run.look_up(**condition["key"]) in condition["value"] for condition in conditions):
                shown.append(run)
                break
    return shown


def list_panels(spec):
    """Return the panels of all sections."""
    return [panel for section in spec["section"]["panelBankConfig"]["sections"] for panel in section["panels"]]


def check_workspace(spec, runs):
    """Assert that the runs have all that a workspace names, and that wandb-workspaces reads it back."""
    (run_set,) = spec["section"]["runSets"]
    shown = select_runs(spec, runs)
    jobs = [run for run in shown if run.fields["jobType"] in ("real", "simulated")]
    for condition in run_set["filters"]["filters"]:
        values = {run.look_up(**condition["key"]) for run in shown}
        is_job_type = condition["key"]["name"] == "jobType"  # a sweep may have only one clock
        assert values & {*condition["value"]} if is_job_type else values >= {*condition["value"]}, condition
    for key in [*run_set["grouping"], *(ordering["key"] for ordering in run_set["sort"]["keys"])]:
        assert all(isinstance(job.look_up(**key), str | int) for job in jobs), key
    for column in run_set["runFeed"]["columnPinned"]:
        assert any(job.look_up(*column.split(":")) is not None for job in jobs), column
    assert spec["section"]["customRunColors"].keys() <= {run.fields["name"] for run in shown}
    for panel in list_panels(spec):
        _check_panel(panel["viewType"], panel["config"], shown, jobs)
    _check_reading(spec)


def _check_panel(kind, config, shown, jobs):
    if kind == "Bar Chart":
        for key in config["metrics"]:
            assert any(_is_number(job.summary.get(key)) for job in jobs), config
        if "groupBy" in config:
            assert all(isinstance(job.look_up("config", config["groupBy"]), str) for job in jobs), config
    elif kind == "Scatter Plot":
        axes = [config[axis].split(":") for axis in ("xAxis", "yAxis")]
        points = [[job.look_up(*axis) for axis in axes] for job in jobs]
        assert any(all(map(_is_number, point)) for point in points), config
    elif kind == "Run History Line Plot":
        keys = [config["xAxis"], *config["metrics"]]
        assert any(all(_is_number(row.get(key)) for key in keys) for job in jobs for row in job.rows), config
        assert {mark.partition(":")[0] for mark in config["overrideMarks"]} <= {run.fields["name"] for run in shown}
    elif kind == "Media Browser":
        assert any({*config["mediaKeys"]} <= row.keys() for run in shown for row in run.rows), config
    elif kind == "Weave":
        key = config["panel2Config"]["exp"]["fromOp"]["inputs"]["key"]["val"]
        assert any(key in run.summary for run in shown), key
    else:
        assert kind == "Markdown Panel"


def _is_number(value):
    return isinstance(value, int | float)


def _check_reading(spec):
    """Assert that wandb-workspaces knows every panel of a workspace, and writes the same again."""
    internal = wandb_workspace.ws.internal
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of pydantic
        parsed = internal.WorkspaceViewspec.model_validate(spec)
        view = internal.View(entity="someone", project="project", display_name="read", name="", id="", spec=parsed)
        workspace = wandb_workspace.Workspace._from_model(view)
        again = json.loads(workspace._to_model().spec.model_dump_json(by_alias=True, exclude_none=True))
    classes = {type(panel).__name__ for section in workspace.sections for panel in section.panels}
    assert "UnknownPanel" not in classes
    assert [panel["config"] for panel in list_panels(again)] == [panel["config"] for panel in list_panels(spec)]
    for key in ("filters", "sort", "runFeed"):
        assert again["section"]["runSets"][0][key] == spec["section"]["runSets"][0][key]
