"""Runs and comparisons on Weights & Biases. Only this module and `wandb_media` import `wandb`.

W&B gets a copy of the rows and the summary that are in a run's files. Only the parent process sends them.
"""

from __future__ import annotations

import json
import logging
import math
import os
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

lazy from plotly.graph_objects import Figure

from harness.environment.hidden import scrubbed
from harness.environment.patching import patch
from harness.environment.working_directory import project_folder
from harness.errors import UserError
from harness.records.metrics import Row
from harness.records.tracking.wandb_comparison import ComparisonRun, write_comparison
from harness.records.tracking.wandb_destination import Destination, Present
from harness.records.tracking.wandb_offline import LATEST, describe_offline, mark_latest, unsent
from harness.records.tracking.wandb_sync import GIVEN_UP, read_log
lazy from harness.records.tracking import WandB

logger = logging.getLogger(__name__)

MAX_ROWS = 2000  # the most rows per call of `log`: W&B draws no more points, and each takes 0.1 ms
INIT_TIMEOUT_S = 90.0  # W&B's own default, which WANDB_INIT_TIMEOUT replaces
SILENT_WAIT_S = 5.0  # the user is told if the start of a run takes longer
FINISH_TIMEOUT_S = 15.0  # rows are sent during the run, so that little is left at its end
IDS_PER_QUERY = 100
# The public `Api.runs` asks for the same, but makes a folder for each run that it finds.
PRESENT_RUNS = """query PresentRuns($entity: String!, $project: String!, $filters: JSONString, $count: Int) {
    project(name: $project, entityName: $entity) {
        runs(filters: $filters, first: $count) { edges { node { name historyLineCount } } }
    }
}"""


@contextmanager
def contained(mode: str) -> Iterator[None]:
    """Run a block that uses wandb, and undo wandb's changes to this process afterwards.

    wandb's telemetry is off only if the environment says so before the import. wandb also replaces `sys.exit` and
    `sys.excepthook`, and leaves environment variables behind.

    Args:
        mode: "offline" or "online".
    """
    environment = _read_wandb_variables()
    os.environ.update(WANDB_MODE=mode, WANDB_ERROR_REPORTING="false", WANDB_SILENT="true")
    try:
        with patch(sys, "exit", sys.exit), patch(sys, "excepthook", sys.excepthook):
            yield
    finally:
        for name in _read_wandb_variables().keys() - environment.keys():
            del os.environ[name]
        os.environ.update(environment)


def _read_wandb_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith("WANDB_")}


with contained("offline"):
    import wandb

if hasattr(wandb.util, "working_set"):  # cached, or every run would list the installed packages again, in 0.2 s
    _packages = wandb.util.working_set
    patch(wandb.util, "working_set", cache(lambda: list(_packages())))


def upload_comparison(
    settings: WandB, name: str, config: Mapping[str, Any], summary: Mapping[str, Any], figures: Mapping[str, Figure]
) -> str:
    """Create a run of job type `comparison`, whose panels are the figures, keyed by title; see `ComparisonRun`.

    Returns:
        one line that tells the user how to view the comparison.

    Raises:
        UserError: if W&B cannot be reached or refuses the comparison.
    """
    keyed = {f"figures/{title}": figure for title, figure in figures.items()}
    return publish_comparison(settings, ComparisonRun(name, config, summary, keyed))


def publish_comparison(settings: WandB, comparison: ComparisonRun) -> str:
    """Write a comparison as an offline run, and upload it if W&B is online. Return one line on how to view it.

    Raises:
        UserError: if the run cannot be written, or W&B cannot be reached or refuses it.
    """
    with contained("offline"):
        run_id, folder = write_comparison(settings, comparison)
    if not folder.with_name(LATEST).exists():  # a run with curves stays the one that W&B's commands open
        mark_latest(folder)
    if settings.mode != "online":
        return describe_offline(settings, [folder])
    with uploading(settings, "the comparison"):
        destination = open_destination(settings)
        run_id = destination.send_or_replace({run_id: [folder]})[run_id]
        project = f"{quote(destination.entity)}/{quote(destination.project)}"
        return f"{wandb.setup().settings.app_url}/{project}/runs/{run_id}"


@contextmanager
def uploading(settings: WandB, what: str) -> Iterator[None]:
    """Let a command use wandb in this block, and end W&B's service after it.

    Args:
        what: what is uploaded, such as "the comparison", for the error message.

    Raises:
        UserError: if W&B cannot be reached or refuses the upload.
    """
    try:
        with contained(settings.mode), _guard_service(settings):
            yield
            end_service()
    except UserError:
        raise
    except Exception as error:  # wandb's errors have no common base class
        raise UserError(f"W&B did not take {what} ({reason(error)}): try again, or set WANDB_MODE=offline") from error


def read_saved_settings() -> dict[str, str]:
    """Return the settings that W&B finds in its files, such as the `entity` and the `project` of `wandb init`."""
    # `wandb.setup()` reads them too, but starts the service, and keeps the present mode for the whole process.
    users_file = Path(os.environ.get("WANDB_CONFIG_DIR") or "~/.config/wandb", "settings")
    places = wandb.Settings(root_dir=str(project_folder()), settings_system=os.path.expanduser(users_file))
    return places.read_system_settings().all()


def open_destination(settings: WandB, is_default: bool = True) -> Destination:
    """Return the project of these settings on the current server. Call this within `uploading`."""
    api = wandb.Api()
    entity = settings.entity or api.settings["entity"] or default_entity()
    find_present = partial(_find_present, api, entity, settings.project)
    return Destination(api.settings["base_url"], entity, settings.project, find_present, is_default)


def _find_present(api: wandb.Api, entity: str, project: str, ids: Sequence[str]) -> Present:
    """Ask a project for some runs. Unlike `wandb sync`, this soon fails if the server is down."""
    present = {}
    for start in range(0, len(ids), IDS_PER_QUERY):
        filters = json.dumps({"name": {"$in": ids[start : start + IDS_PER_QUERY]}})
        variables = {"entity": entity, "project": project, "filters": filters, "count": IDS_PER_QUERY}
        answer: dict[str, Any] = api._service_api.execute_graphql(PRESENT_RUNS, variables)
        if answer and answer.get("project"):  # the first run creates the project
            for edge in answer["project"]["runs"]["edges"]:
                num_rows = edge["node"].get("historyLineCount")
                present[edge["node"]["name"]] = math.inf if num_rows is None else num_rows
    return present


def default_entity() -> str:
    """Return the user or team that W&B uses if none is named. Call this within `uploading`."""
    return str(wandb.Api().default_entity)


@contextmanager
def _guard_service(settings: WandB) -> Iterator[None]:
    """Require an API key if W&B is online. End W&B's service if the key is missing or this block fails."""
    try:
        if settings.mode == "online":
            _require_key()
        yield
    except BaseException:
        end_service()
        raise


def start_service(settings: WandB) -> None:
    """Start W&B's service, which reads the environment now. This does not wait for the server.

    Raises:
        UserError: if W&B is online and there is no key.
    """
    with _guard_service(settings):
        wandb.setup()


def begin(
    settings: WandB,
    finish_timeout_s: float | None = None,
    on_gpus: bool = False,
    git: Mapping[str, str] | None = None,
    **who: Any,
) -> wandb.Run:
    """Begin a run, passing `who` on to `wandb.init`. A run on real GPUs also gets W&B's system charts.

    Args:
        git: the `commit` and the `remote` of the user's repository, as the run's manifest has them.
    """
    Path(settings.directory).mkdir(parents=True, exist_ok=True)
    timeout_s = float(os.environ.get("WANDB_INIT_TIMEOUT") or INIT_TIMEOUT_S)
    git = git or {}
    run_settings = wandb.Settings(
        console="off",
        disable_git=not git,
        finish_timeout=finish_timeout_s or FINISH_TIMEOUT_S,
        finish_timeout_raises=True,
        git_commit=git.get("commit"),
        git_remote_url=git.get("remote"),
        init_timeout=timeout_s,
        save_code=False,
        silent=True,
        x_disable_stats=not on_gpus,  # W&B's system monitor would disturb workers on CPUs
    )
    with _explain_wait(timeout_s), patch(sys, "argv", list(map(scrubbed, sys.argv))):  # W&B uploads the command line
        return wandb.init(
            project=settings.project,
            entity=settings.entity,
            mode="online" if settings.mode == "online" else "offline",
            dir=settings.directory,
            reinit="create_new",
            settings=run_settings,
            **who,
        )


@contextmanager
def _explain_wait(timeout_s: float) -> Iterator[None]:
    """Tell the user what is being waited for, if the block takes long."""
    sentence = "W&B has not answered yet. The run's end waits up to %g s for it (WANDB_INIT_TIMEOUT), training does not"
    timer = threading.Timer(SILENT_WAIT_S, logger.warning, (sentence, timeout_s))
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()


def _require_key() -> None:
    """Raise a UserError if there is no API key, since wandb would prompt for one."""
    try:
        from wandb.sdk.lib.wbauth import authenticate_session  # noqa: PLC0415 - private, so it may be missing
    except ImportError:
        return  # this version of wandb checks the key when the run starts
    host = wandb.setup().settings.base_url
    online = "tracking.mode=online (WANDB_MODE) needs a"
    try:
        # The public login() would prompt for a missing key.
        credentials = authenticate_session(host=host, source="twinclock", prompt=False)
    except wandb.errors.AuthenticationError as error:
        raise UserError(f"{online} valid W&B key ({error}): run `wandb login`") from error
    if credentials is None:
        raise UserError(f"{online} W&B key for {host}: run `wandb login`, set WANDB_API_KEY, or choose offline")


@contextmanager
def finishing(run: wandb.Run, exit_code: int) -> Iterator[None]:
    """Finish the run and end W&B's service after this block, whatever happens in it."""
    try:
        yield
    finally:
        try:
            finish_run(run, exit_code)
        finally:
            end_service()


def finish_run(run: wandb.Run, exit_code: int) -> None:
    """Finish a run. Raise a RuntimeError if the server has refused a part of it, which wandb only logs."""
    run.finish(exit_code=exit_code)
    log = Path(run.settings.log_internal)
    if log.exists():
        for error in read_log([log], GIVEN_UP).values():  # the first error, if there is any
            raise RuntimeError(error)


def end_service() -> None:
    """End the process that writes and uploads runs."""
    if wandb.run is not None:  # another W&B run in this program still needs the service
        return
    try:
        wandb.teardown()
    except SystemExit as error:  # a failed service must not end the program
        raise RuntimeError(f"its service ended with exit status {error.code}") from error


def how_to_look(settings: WandB, run: wandb.Run) -> str:
    """Return the address of an online run, or the commands that show and upload an offline one."""
    if settings.mode == "online":
        return str(run.url)
    parts = (*unsent(settings, run.id), Path(run.settings.sync_dir))
    return describe_offline(settings, list(dict.fromkeys(part.absolute() for part in parts)))


def reason(error: Exception) -> str:
    """Return the first line of an error of wandb."""
    return next(iter(str(error).strip().splitlines()), type(error).__name__)


def thin(rows: Sequence[Row], limit: int) -> list[Row]:
    """Return at most `limit` (>= 2) rows, evenly spaced, the first and the last among them.

    >>> [row["i"] for row in thin([{"i": i} for i in range(9)], limit=3)]
    [0, 4, 8]
    """
    if len(rows) <= limit:
        return list(rows)
    return [rows[i * (len(rows) - 1) // (limit - 1)] for i in range(limit)]
