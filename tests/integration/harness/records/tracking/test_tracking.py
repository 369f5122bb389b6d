import json
import multiprocessing
import os
import pty
import shlex
import subprocess
import sys
import threading
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatch
from itertools import product
from pathlib import Path

import numpy as np
import psutil
import pytest
from commands import ROOT
from composed import config
from omegaconf import OmegaConf
from plotly.graph_objects import Figure, Scatter
from wandb_files import read_offline
from wandb_server import environment, serving, streamed, summary_on

from harness.core.user_logs.logged import catch_logs
from harness.errors import UserError
from harness.records.manifest import RunInfo, manifest
from harness.records.record import Record
from harness.records.tracker import report_record, reporting_errors
from harness.records.tracking import Files, Nothing, WandB, wandb_log, wandb_runs, wandb_tracker
from harness.records.tracking.wandb_content import COUNTERS, run_fields
from harness.records.tracking.wandb_offline import folders, unsent
from harness.records.tracking.wandb_revisions import Revision, revise
from harness.records.tracking.wandb_runs import thin, upload_comparison
from harness.settings.build import build

INFO = RunInfo(
    "ab12",
    "sim-sgd-numa2-w2-s0",
    "simulated",
    "virtual",
    2,
    0,
    "pair",
    "problem",
    "sweep",
    ["sgd", "sim_numa2", "svm", "virtual-sockets"],
    {"a": {"b": [1, 2]}},
)
OPTIONS = {"algorithm": "sgd", "hardware": "sim_numa2", "problem": "svm"}
ON_GPUS = replace(INFO, kind="real", config={"hardware": {"backend": "nccl"}})  # such a run needs W&B's service
ROWS = [
    {"progress/epoch": i / 4, "progress/sample": 10 * i, "time/run_s": 0.1 * i, "train/loss": 1 / (i + 1)}
    for i in range(9)
]
SUMMARY = {"train/loss": 0.111, "target/reached": True, "async/staleness_hist": [3, 1], "speedup/baseline_id": "cd34"}


@pytest.fixture(autouse=True)
def server(monkeypatch, tmp_path):
    """A server of the test's own, which is down. The user's own W&B account and settings play no part."""
    for name in [name for name in os.environ if name.startswith("WANDB_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)  # W&B's commands leave a log there
    with serving() as found:
        found.trouble = "down"
        for name, value in environment(found, tmp_path).items():
            if name != "WANDB_MODE":
                monkeypatch.setenv(name, value)
        yield found


def wandb(tmp_path, mode="offline"):
    return WandB("project", None, mode, str(tmp_path / "runs"))


def inspect(tmp_path, *options):
    """What W&B's own tool reads from its files."""
    command = [
        Path(sys.executable).with_name("wandb"),
        "leet",
        "inspect",
        tmp_path / "runs" / "wandb",
        "--json",
        *options,
    ]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def records(tmp_path, kind):
    found = [json.loads(line) for line in inspect(tmp_path).splitlines()]
    return [record[kind] for record in found if record["type"] == kind]


def history(tmp_path):
    return [record["item"] for record in records(tmp_path, "history")]


def without_internals(values):
    return {key: value for key, value in values.items() if not key.startswith("_")}


def service():
    """Process id of the W&B service, a child of this process."""
    for child in psutil.Process().children():
        with suppress(psutil.NoSuchProcess):  # it has ended since
            if "wandb-core" in child.name() and child.status() != psutil.STATUS_ZOMBIE:
                return child.pid
    return None


@pytest.mark.slow
def test_wandbs_own_tool_reads_the_rows_and_summary_from_the_offline_files(tmp_path):
    record = Record(tmp_path / "record")
    record.start(manifest(INFO, []))
    for row in ROWS:
        record.append(row)
    record.finish(SUMMARY, "finished")
    with wandb(tmp_path).open(INFO) as tracker:
        tracker.log(record.rows())
        tracker.finish(record.summary(), exit_code=0, tags=["late", "virtual-sockets"])
    over_epochs = [{key: row[key] for key in row if not key.startswith("by_time/")} for row in history(tmp_path)]
    assert [without_internals(row) for row in over_epochs] == record.rows()
    found = json.loads(inspect(tmp_path, "--summary"))
    assert without_internals(found["summary"]) == record.summary() | {"pair_id": "pair"}
    assert (found["state"], found["exit_code"]) == ("finished", 0)
    assert found["config"] == {
        "a": {"b": [1, 2]},
        "pair_id": "pair",
        "option": OPTIONS,
        "run_label": "sgd-numa2-w2-sim",
    }
    assert (found["run_id"], found["name"], found["tags"]) == ("ab12", INFO.name, [*INFO.tags, "late"])
    run = next(json.loads(line) for line in inspect(tmp_path).splitlines() if '"type":"run"' in line)["run"]
    assert (run["job_type"], run["run_group"], run["project"]) == ("simulated", "sweep", "project")


@pytest.mark.slow
def test_losses_are_drawn_over_epochs_and_over_run_time(tmp_path):
    with wandb(tmp_path).open(INFO) as tracker:
        tracker.log(ROWS)
    metrics = records(tmp_path, "metric")
    axes = {each["glob_name"]: each["step_metric"] for each in metrics if "glob_name" in each}
    hidden = {each["name"] for each in metrics if each["options"].get("hidden")}
    assert hidden >= {key for key in ROWS[0] if key != "train/loss"}
    assert (axes["train/*"], axes["by_time/*"]) == ("progress/epoch", "time/run_s")
    rows = history(tmp_path)
    assert [row["by_time/train/loss"] for row in rows] == [row["train/loss"] for row in ROWS]
    assert all({"progress/epoch", "time/run_s"} <= row.keys() for row in rows)


@pytest.mark.slow(except_for=["offline"], all_cases=True)
@pytest.mark.parametrize("mode", ["offline", "online"])
def test_the_server_learns_one_axis_for_every_curve(tmp_path, server, mode):
    server.trouble = None
    curves = {"grad_norm": 1.0, "b": 1.0, "replicas/mean_loss": 1.0, "at_loss/speedup": 2.0}
    with wandb(tmp_path, mode).open(INFO) as tracker:
        tracker.log([ROWS[0], ROWS[1] | curves | {"odd*name": 1.0}])
    if mode == "offline":
        synced(tmp_path)
    config = [asked["config"] for name, asked in server.calls if name == "UpsertBucket" and asked["config"]][-1]
    # The config has the fields of W&B's `MetricRecord` by number: 1 is a name, 2 a pattern, and 5 the axis's place.
    metrics = json.loads(config)["_wandb"]["value"]["m"]
    axes = {metric.get("1") or metric["2"]: metrics[metric["5"] - 1]["1"] for metric in metrics if "5" in metric}
    expected = dict.fromkeys([*curves, "train/loss"], "progress/epoch") | {"by_time/train/loss": "time/run_s"}
    for key, axis in expected.items():
        assert {axes[pattern] for pattern in axes if fnmatch(key, pattern)} == {axis}
    assert not [pattern for pattern in axes for key in COUNTERS if fnmatch(key, pattern)]


@pytest.mark.slow
def test_a_comparison_is_its_own_wandb_run_with_figures_and_errors(tmp_path):
    figures = {"loss_over_time": Figure(Scatter(x=[0, 1], y=[2, 1]))}
    hint = upload_comparison(wandb(tmp_path), "twins", {"runs": ["ab12"]}, {"error/time": -0.1}, figures)
    (run,) = {each["run_id"]: each for each in records(tmp_path, "run")}.values()
    assert (run["job_type"], run["display_name"]) == ("comparison", "twins")
    found = json.loads(inspect(tmp_path, "--summary"))
    assert found["config"]["runs"] == ["ab12"] and found["summary"]["error/time"] == -0.1
    panel = found["summary"]["figures/loss_over_time"]
    assert panel["_type"] == "plotly-file"
    drawn = json.loads(next((tmp_path / "runs/wandb").glob(f"offline-run-*/files/{panel['path']}")).read_text())
    assert drawn["data"][0]["type"] == "scatter"
    assert "wandb sync" in hint and service() is None


def test_a_comparison_that_wandb_rejects_is_an_error(tmp_path, server):
    server.trouble = "403"
    with pytest.raises(UserError, match="WANDB_MODE=offline"):
        upload_comparison(wandb(tmp_path, "online"), "twins", {}, {}, {})
    assert service() is None


@pytest.mark.slow
def test_wandb_leaves_nothing_behind_but_its_files(tmp_path):
    before = dict(os.environ), sys.exit, sys.excepthook, threading.active_count()
    tracker = wandb(tmp_path).open(ON_GPUS)
    assert (dict(os.environ), sys.exit, sys.excepthook) == before[:3]
    assert service() is not None
    tracker.finish({}, exit_code=0)
    assert (dict(os.environ), sys.exit, sys.excepthook, threading.active_count()) == before
    assert service() is None
    assert "wandb leet " + str(tmp_path / "runs" / "wandb") in tracker.hint
    sync = Path(tracker.hint.rpartition("wandb sync ")[2])
    (file,) = sync.glob("*.wandb")
    kinds = [wandb_log.field_numbers(each) for each in wandb_log.read_records(file.read_bytes())]
    assert any(wandb_log.ENVIRONMENT in each for each in kinds), "what the service found out about the system is lost"


def test_an_offline_run_needs_neither_wandbs_library_nor_a_process(tmp_path, monkeypatch):
    for name in ("wandb", "harness.records.tracking.wandb_tracker"):
        monkeypatch.setitem(sys.modules, name, None)
    with wandb(tmp_path).open(INFO) as tracker:
        tracker.log(ROWS)
        assert service() is None
        (file,) = tmp_path.glob("runs/wandb/offline-run-*/*.wandb")
        so_far = [wandb_log.field_numbers(each) for each in wandb_log.read_records(file.read_bytes())]
    assert so_far.count({wandb_log.HISTORY}) == len(ROWS), "a run that is killed would lack rows"


def test_wandbs_own_tool_reads_records_wherever_a_block_ends(tmp_path):
    content = wandb_log.HEADER
    texts = []
    for left in range(wandb_log.CHUNK_HEADER.size + 2):  # the bytes that a record leaves free in its block
        end = (len(content) // wandb_log.BLOCK_BYTES + 1) * wandb_log.BLOCK_BYTES - left
        room = end - len(content) - wandb_log.CHUNK_HEADER.size
        size = next(size for size in range(room, 0, -1) if len(wandb_log.encode_row({"a": "a" * size}, 0)) == room)
        texts += ["a" * size, "é" * 50]
        content += wandb_log.frame_records([wandb_log.encode_row({"a": text}, 0) for text in texts[-2:]], len(content))
    file = tmp_path / "runs/wandb/offline-run-20260101_000000-ab12/run-ab12.wandb"
    file.parent.mkdir(parents=True)
    file.parent.with_name("latest-run").symlink_to(file.parent.name)
    file.write_bytes(content)
    assert [row["a"] for row in history(tmp_path)] == texts
    assert len([*wandb_log.read_records(content)]) == len(texts) == len([*wandb_log.read_records(content[:-1])]) + 1


def lose_the_service(tmp_path, moment):
    """One run whose W&B service is killed, and one after it; leaves what was said in a file."""
    said = []
    wandb_tracker.logger.addFilter(lambda record: said.append(record.getMessage()))
    with wandb(tmp_path).open(ON_GPUS) as tracker:
        if moment == "finish":
            tracker.log(ROWS)
        os.kill(service(), 9)
        while moment == "log" and not said:  # it may take a few rows to notice
            tracker.log(ROWS)
        tracker.finish(SUMMARY, exit_code=0)
    with wandb(tmp_path).open(replace(ON_GPUS, id="next")) as tracker:
        tracker.finish(SUMMARY, exit_code=0)
    (tmp_path / "said.json").write_text(json.dumps(said))


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["log", "finish"])
def test_a_wandb_service_that_dies_causes_one_warning(tmp_path, moment):
    # In a process of its own: what wandb leaves of a killed service lasts until the process ends.
    process = multiprocessing.get_context("fork").Process(target=lose_the_service, args=(tmp_path, moment))
    process.start()
    process.join()
    said = json.loads((tmp_path / "said.json").read_text())
    assert [text.partition(",")[0] for text in said] == [f"W&B could not {moment}"]
    found = json.loads(inspect(tmp_path, "--summary"))
    assert (found["run_id"], without_internals(found["summary"])) == ("next", SUMMARY | {"pair_id": "pair"})


def test_a_run_that_raises_is_finished_as_failed(tmp_path):
    with pytest.raises(KeyboardInterrupt), wandb(tmp_path).open(INFO) as tracker:
        tracker.log(ROWS)
        raise KeyboardInterrupt
    logged = read_offline(tmp_path / "runs")
    assert logged.exit_codes == [1]
    assert len(logged.rows) == len(ROWS)


def test_rows_are_thinned_to_what_wandb_can_draw(tmp_path, monkeypatch, server):
    monkeypatch.setattr(wandb_runs, "MAX_ROWS", 3)
    server.trouble = None
    with wandb(tmp_path, "online").open(INFO) as tracker:
        tracker.log(ROWS)
        tracker.finish({}, exit_code=0)
    assert [row["progress/sample"] for row in streamed(server.calls, "ab12", "wandb-history.jsonl")] == [0, 40, 80]


@pytest.mark.parametrize("count", [0, 1, 2, 5, 6, 1000])
def test_thinned_rows_are_distinct_and_keep_both_ends(count):
    rows = [{"i": i} for i in range(count)]
    kept = [row["i"] for row in thin(rows, limit=5)]
    assert len(kept) == min(count, 5)
    assert kept == sorted(set(kept))
    assert kept[:1] == [0][:count]
    assert kept[-1:] == ([count - 1] if count else [])


def rows_on(server):
    streams = [json.loads(body) for name, body in server.calls if name.endswith("/file_stream")]
    lines = (
        line for each in streams for line in each.get("files", {}).get("wandb-history.jsonl", {}).get("content", ())
    )
    return [json.loads(line)["train/loss"] for line in lines]


@pytest.mark.slow(except_for=["slow-start", "429-finish"])
@pytest.mark.parametrize(
    ("trouble", "when"),
    [*product(("down", "slow", "429"), ("start", "finish"))],
)
def test_a_failing_wandb_server_loses_no_row_and_causes_one_warning(
    tmp_path, monkeypatch, caplog, server, trouble, when
):
    monkeypatch.setattr(wandb_runs, "INIT_TIMEOUT_S", 0.5 if when == "start" else 60.0)
    monkeypatch.setattr(wandb_runs, "FINISH_TIMEOUT_S", 0.5 if when == "finish" else 60.0)
    monkeypatch.setattr(wandb_tracker, "START_WAIT_S", 0.0 if when == "start" else None)
    server.trouble = trouble if when == "start" else None
    with wandb(tmp_path, "online").open(INFO) as tracker:
        server.trouble = trouble
        for row in ROWS:
            tracker.log([row])
        tracker.finish(SUMMARY, exit_code=0)
    (said,) = [record.message for record in caplog.records if record.name == wandb_tracker.__name__]
    assert said.startswith(f"W&B could not {when}") and service() is None
    server.trouble = None
    program, *arguments = shlex.split(tracker.hint.partition("to upload: ")[2])
    subprocess.run([Path(sys.executable).with_name(program), *arguments], capture_output=True, check=True)
    assert rows_on(server) == [row["train/loss"] for row in ROWS]


def test_a_slow_first_answer_is_waited_for_and_the_user_is_told(tmp_path, monkeypatch, caplog, server):
    assert wandb_runs.wandb.Settings().init_timeout == wandb_runs.INIT_TIMEOUT_S
    monkeypatch.setattr(wandb_runs, "SILENT_WAIT_S", 0.1)
    monkeypatch.setattr(wandb_tracker, "START_WAIT_S", 0.0)
    has_logged = threading.Event()

    def answer_once_told(record):
        has_logged.wait()
        server.is_answering.set()
        return True

    monkeypatch.setattr(wandb_runs.logger, "filters", [answer_once_told])
    server.trouble = None
    server.is_answering.clear()
    with wandb(tmp_path, "online").open(INFO) as tracker:
        tracker.log(ROWS)
        has_logged.set()
        tracker.finish(SUMMARY, exit_code=0)
    assert len([each for each in caplog.messages if "WANDB_INIT_TIMEOUT" in each]) == 1
    assert rows_on(server) == [row["train/loss"] for row in ROWS] and not unsent(wandb(tmp_path), "ab12")


@pytest.mark.slow(except_for=["online"])
@pytest.mark.parametrize("mode", ["online", "offline"])
def test_the_server_gets_a_metrics_pictures_and_the_commit(tmp_path, server, mode):
    server.trouble = None
    git = {"commit": "c" * 40, "remote": "https://example.invalid/study.git"}
    with wandb(tmp_path, mode).open(replace(INFO, folder=tmp_path, working_git=git)) as tracker:
        with catch_logs(tmp_path, ROWS[-1]["progress/sample"]):
            wandb_runs.wandb.log({"own/figure": Figure(Scatter(y=np.array([7, 8])))})
        tracker.log(ROWS)
        tracker.finish(ROWS[-1], exit_code=0)
    if mode == "offline":
        synced(tmp_path)
    *earlier, last = streamed(server.calls, "ab12", "wandb-history.jsonl")
    assert last["own/figure"] == summary_on(server, "ab12")["own/figure"] and "own/figure" not in earlier[-1]
    uploaded = dict(server.calls)
    assert json.loads(uploaded[f"PUT /upload/{last['own/figure']['path']}"])["data"][0]["y"] == [7, 8]
    assert json.loads(uploaded["PUT /upload/wandb-metadata.json"])["git"] == git
    begun = next(asked for name, asked in server.calls if name == "UpsertBucket")
    assert (begun["commit"], begun["repo"]) == (git["commit"], git["remote"])


def test_a_run_with_the_id_of_an_earlier_one_continues_it(tmp_path):
    for own_id, rows in (("first", ROWS[:4]), ("second", ROWS[4:])):
        with replace(wandb(tmp_path), id="ab12").open(replace(INFO, id=own_id, group=None)) as tracker:
            tracker.log(rows)
    parts = shlex.split(tracker.hint.partition("wandb sync ")[2])
    assert len(parts) == 2 and all(list(Path(part).glob("run-ab12.wandb")) for part in parts)
    assert records(tmp_path, "run")[0]["resume"]


def attempt(settings, record, rows, summary, status, error=""):
    """Run or resume a run as far as its files and its tracker go."""
    with settings.open(INFO) as tracker:
        if earlier := record.rows():
            tracker.catch_up(earlier)
        else:
            record.start(manifest(INFO, []))
        tracker.log(rows[len(earlier) :])
        record.rewrite(rows)
        record.finish(summary, status, error)
        report_record(tracker, record)


def synced(tmp_path):
    command = [Path(sys.executable).with_name("wandb"), "sync", tmp_path / "runs/wandb"]
    subprocess.run(command, capture_output=True, check=True)


@pytest.mark.slow(except_for=["offline-offline", "offline-online"])
@pytest.mark.parametrize(("first", "second"), [*product(("offline", "online"), repeat=2)])
def test_a_resumed_run_is_one_run_with_the_rows_and_the_summary_of_its_files(tmp_path, server, first, second):
    server.trouble = None
    record = Record(tmp_path / "record")
    attempt(wandb(tmp_path, first), record, ROWS[:4], {"stale/key": 1}, "interrupted", "in mid-run")
    attempt(wandb(tmp_path, second), record, ROWS, SUMMARY | ROWS[-1], "finished")
    assert len(unsent(wandb(tmp_path), "ab12")) == (second == "offline")
    if second == "offline":
        server.calls.clear()  # the upload begins with the first row again
        synced(tmp_path)
    assert rows_on(server) == [row["train/loss"] for row in ROWS]
    assert summary_on(server, "ab12") == record.summary() | {"pair_id": "pair"}


def test_a_changed_run_is_to_be_uploaded_again_and_an_unchanged_one_is_not(tmp_path):
    settings = wandb(tmp_path)
    record = Record(tmp_path / "record")
    attempt(settings, record, ROWS, SUMMARY, "finished")
    (folder,) = folders(settings, "ab12")
    (folder / "run-ab12.wandb.synced").touch()
    assert not [*revise([Revision.from_record(settings, record)])] and not unsent(settings, "ab12")
    record.finish({"train/loss": 0.5}, "finished")
    assert not [*revise([Revision.from_record(settings, record)])]
    assert unsent(settings, "ab12") == folders(settings, "ab12") == [folder]


@pytest.mark.slow
def test_wandb_has_the_status_and_the_error_of_a_run_that_raises(tmp_path):
    record = Record(tmp_path / "record")
    with pytest.raises(UserError), wandb(tmp_path).open(INFO) as tracker, reporting_errors(tracker, record, "ab12"):
        record.start(manifest(INFO, []))
        record.finish(SUMMARY, "failed", "the disk is full")
        raise UserError("the disk is full")
    found = json.loads(inspect(tmp_path, "--summary"))
    assert (found["exit_code"], without_internals(found["summary"])) == (1, record.summary() | {"pair_id": "pair"})


def test_a_folder_that_cannot_be_written_causes_one_warning(tmp_path, caplog):
    (tmp_path / "runs").touch()
    with wandb(tmp_path).open(INFO) as tracker:
        tracker.log(ROWS)
        tracker.finish(SUMMARY, exit_code=0)
    assert len(caplog.records) == 1 and tracker.hint == ""


def test_long_names_are_shortened_to_wandbs_limits_and_stay_different():
    long = [
        replace(INFO, name=f"{'a' * 200}{middle}{'b' * 200}-s0", group="g" * 200, tags=["t" * 99]) for middle in "xy"
    ]
    first, second = (run_fields(wandb(Path()), each) for each in long)
    assert [len(each) for each in (first["name"], first["group"], *first["tags"])] == [128, 128, 64]
    assert first["name"] != second["name"] and first["name"].endswith("-s0")


def test_name_tags_and_notes_come_from_settings_or_from_the_environment(tmp_path, monkeypatch):
    for name, value in {"NAME": "=1e3", "TAGS": "a, b", "NOTES": "x: ${y}", "RUN_ID": "007", "PROJECT": "p"}.items():
        monkeypatch.setenv(f"WANDB_{name}", value)
    settings = build(config(f"runs_dir={tmp_path}/runs", "tracking=wandb", "tracking.project=q").tracking, "tracking")
    with settings.open(replace(INFO, group=None)):
        pass
    run = read_offline(tmp_path / "runs").run
    assert (run.display_name, run.notes, run.run_id, run.project) == ("=1e3", "x: ${y}", "007", "q")
    assert list(run.tags) == [*INFO.tags, "a", "b"]
    with pytest.raises(UserError, match=r"tracking\.id \(WANDB_RUN_ID\) names one run"):
        settings.open(INFO)
    with pytest.raises(UserError, match=r"tracking\.tags .* at most 64"):
        replace(settings, tags=["a" * 65])


def test_online_mode_without_an_api_key_is_refused_and_never_prompts(tmp_path, monkeypatch):
    monkeypatch.delenv("WANDB_API_KEY")
    master, terminal = pty.openpty()
    with os.fdopen(master), os.fdopen(terminal) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)  # where wandb would prompt
        with pytest.raises(UserError, match=r"tracking.mode=online.*WANDB_API_KEY"):
            wandb(tmp_path, "online").open(INFO)
    assert service() is None


def test_online_with_a_malformed_key_is_refused(tmp_path, monkeypatch):
    monkeypatch.setenv("WANDB_API_KEY", "short")
    with pytest.raises(UserError, match=r"tracking.mode=online.*W&B.*WANDB_API_KEY"):
        wandb(tmp_path, "online").open(INFO)


def test_an_unknown_mode_is_refused(tmp_path):
    with pytest.raises(UserError, match=r"tracking.mode.*'onlin'"):
        wandb(tmp_path, "onlin")


@pytest.mark.parametrize(("name", "mode"), [("dryrun", "offline"), ("run", "online"), ("shared", "online")])
def test_wandbs_aliases_of_modes_are_accepted(tmp_path, name, mode):
    assert wandb(tmp_path, name).mode == mode


@pytest.mark.parametrize("tracking", [Files(), Nothing(), WandB("p", None, "disabled", "nowhere")])
def test_tracking_without_a_service_reports_nothing(tracking, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with tracking.open(INFO) as tracker:
        tracker.log(ROWS)
        tracker.finish(SUMMARY, exit_code=0)
    assert (tracker.hint, list(tmp_path.iterdir())) == ("", [])
    assert tracking.writes_files == (not isinstance(tracking, Nothing))


@pytest.mark.parametrize("name", ["wandb", "files", "none"])
def test_the_options_build_and_wandb_is_offline_unless_the_user_says_otherwise(name, monkeypatch):
    config = OmegaConf.create({"runs_dir": "runs", "tracking": OmegaConf.load(ROOT / f"conf/tracking/{name}.yaml")})
    built = build(config.tracking, "tracking")
    if isinstance(built, WandB):
        assert (built.mode, built.directory) == ("offline", "runs")
        monkeypatch.setenv("WANDB_MODE", "online")
        assert build(config.tracking, "tracking").mode == "online"
