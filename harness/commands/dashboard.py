"""Save a workspace on Weights & Biases that compares simulated runs with their real twin.

The real run is its baseline, so that W&B's table shows how far the others are from it (see docs/guides/compare.md).
"""

import shlex
import sys
from argparse import ArgumentParser
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from harness.compare.cells import cells, twins
from harness.compare.runs import Run, read_runs
from harness.errors import UserError, unwritable
from harness.records.tracking import WandB
from harness.settings.from_environment import with_tracking
from harness.terminal.commands import typed
from harness.terminal.console import status_of

if TYPE_CHECKING:
    from wandb_workspaces.workspaces import Workspace

AXES = {
    "time/run_s": "run time in s, virtual s of simulated runs",
    "progress/epoch": "epochs",
    "progress/update": "updates",
}
BARS = {
    "share of time": ["perf/compute_frac", "perf/comm_frac", "perf/idle_frac", "perf/data_frac", "perf/other_frac"],
    "s to the target": ["target/time_s"],
}
COLUMNS = ["target/time_s", "stat/epochs_to_target", "perf/time_per_epoch_s", "speedup/throughput", "comm/bytes_total"]


def dashboard(paths: Sequence[str]) -> Iterator[str]:
    """Save the workspace, or write it to a file if W&B is offline; yield lines for the user.

    Args:
        paths: folders of runs, as `twinclock compare` takes them.

    Raises:
        UserError: if no pair of a real and a simulated run is on W&B, or W&B rejects the workspace.
    """
    found, skipped = read_runs(paths)
    if not found:
        raise UserError(f"{skipped[0].directory}: {skipped[0].reason}")
    runs = _newest_pair(found)
    settings = WandB.of_run(with_tracking(runs[0].manifest["config"]))
    # This imports wandb (half a second) with its telemetry off, which must happen before wandb_workspaces is imported.
    from harness.records.wandb_runs import default_entity, unsent, uploading  # noqa: PLC0415

    yield f"baseline    {runs[0].name}, beside {len(runs) - 1} more"
    if folders := [str(folder) for run in runs for folder in unsent(settings, _id_on_wandb(run))]:
        yield f"runs        wandb sync {shlex.join(folders)}"
    if settings.mode == "online":
        with uploading(settings, "the dashboard"):
            workspace = _workspace(runs, settings.project, settings.entity or default_entity())
            url = workspace.save().url
        yield f"dashboard   {url}"
        return
    file = Path(settings.directory, "wandb", f"dashboard-{runs[0].id}.json")
    _write(file, _workspace(runs, settings.project, settings.entity or ""))
    yield f"dashboard   {file} has what W&B would get"
    yield f"to send it  WANDB_MODE=online {typed('dashboard')} {shlex.join(paths)}"


def _newest_pair(runs: Sequence[Run]) -> list[Run]:
    """Return the runs of the newest pair of twins: the real runs first, then the simulated runs."""
    # the runs that were tracked on W&B
    tracked = [run for run in runs if "project" in run.manifest["config"].get("tracking", {})]
    pairs = twins(cells(tracked))
    found = [[*pair.real.runs, *pair.simulated.runs] for pair in pairs if pair.real and pair.simulated]
    if not found:
        raise UserError(
            "there is no real run with a simulated twin on W&B: run the same algorithm, problem, workers and seed with "
            "hardware=numa2 and hardware=sim_numa2, say, both with tracking=wandb"
        )
    return max(found, key=lambda pair: str(pair[0].manifest.get("created")))


def _id_on_wandb(run: Run) -> str:
    return WandB.of_run(with_tracking(run.manifest["config"])).run_id(run.id)


def _workspace(runs: Sequence[Run], project: str, entity: str) -> "Workspace":
    try:
        # an optional extra, which imports wandb
        from wandb_workspaces import expr  # noqa: PLC0415
        from wandb_workspaces import workspaces as ws  # noqa: PLC0415
        from wandb_workspaces.reports.v2 import BarPlot, LinePlot  # noqa: PLC0415
    except ImportError as error:
        raise UserError("a dashboard needs wandb-workspaces: pip install 'wandb-workspaces<0.5'") from error

    losses = [LinePlot(title=f"train/loss over {title}", x=axis, y=["train/loss"]) for axis, title in AXES.items()]
    bars = [BarPlot(title=title, metrics=[*keys]) for title, keys in BARS.items()]
    twin = runs[0]
    return ws.Workspace(
        entity=entity,
        project=project,
        name=f"{twin.algorithm} on {twin.hardware} with {twin.num_workers} workers: real and simulated",
        sections=[
            ws.Section(name="Loss", panels=[*losses], is_open=True),
            ws.Section(name="Time", panels=[*bars], is_open=True),
        ],
        runset_settings=ws.RunsetSettings(
            baseline_run=_id_on_wandb(twin),
            filters=[expr.Metric("ID").isin([_id_on_wandb(run) for run in runs])],
            groupby=[expr.Metric("JobType")],
            pinned_columns=[f"summary:{key}" for key in COLUMNS],
        ),
    )


def _write(file: Path, workspace: "Workspace") -> None:
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        # the same content that `workspace.save()` sends
        file.write_text(workspace._to_model().model_dump_json(by_alias=True, exclude_none=True, indent=2), "utf-8")
    except OSError as error:
        raise UserError(unwritable(file, error)) from error


def main() -> int:
    """Run the command and return the exit status."""
    parser = ArgumentParser(typed("dashboard"), description=__doc__)
    folders = "folders of runs or sweeps, or patterns (default: runs)"
    parser.add_argument("runs", nargs="*", default=["runs"], metavar="RUNS", help=folders)
    print("\n".join(dashboard(parser.parse_args().runs)))
    return 0


if __name__ == "__main__":
    sys.exit(status_of(main))
