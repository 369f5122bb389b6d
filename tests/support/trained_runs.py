"""Run folders with a history, whose summaries the project's own metrics compute from it."""

import json

from run_folders import write_run

from harness.records.baselines import Reference
from harness.records.metrics import rates
from harness.records.record import Record
from harness.records.speedup import Speedup
from harness.records.time_scale import TIMING_FACTOR, find_median_factor
from harness.target import Target

SAMPLES = 1000  # of an epoch


def curve(needs, epoch_s=1.0, epochs=10, rows=100, batch=10):
    """Return rows whose loss falls from 1 to 0.5 in `needs` epochs, as 1 / (1 + epochs / needs)."""
    found = []
    for number in range(rows + 1):
        epoch = epochs * number / rows
        loss, samples = 1 / (1 + epoch / needs), round(epoch * SAMPLES)
        found.append({"progress/epoch": samples / SAMPLES, "progress/sample": samples})
        found[-1] |= {"progress/update": samples // batch, "time/run_s": epoch * epoch_s}
        found[-1] |= {"train/loss": loss, "eval/accuracy": 1 - loss}
    return found


def write_trained(folder, algorithm, rows, baseline=None, target=None, config=None, kind="simulated", **more):
    """Write a run with these rows, compared with the run in the folder `baseline`; `more` is for `write_run`."""
    target, last = target or Target(0.5), rows[-1]
    write_run(folder, kind, algorithm, config=config, **more)
    record = Record(folder)
    record.rewrite(rows)
    settings = {"loss": target.loss, "metric": target.metric, "value": target.value}
    record.amend({"config": record.manifest()["config"] | {"target": settings}})
    summary = last | rates(last["progress/sample"], last["progress/update"], last["time/run_s"], SAMPLES)
    summary |= target.summary(rows) | record.summary()
    if baseline is not None:
        run = Reference([], summary).apply_timings([find_median_factor(summary)])
        recorded = Record(baseline).summary()
        factor = summary.get(TIMING_FACTOR, 1.0)
        summary |= Speedup(run, Reference([], recorded).apply_timings([factor])).summarize()
    record.finish(summary, summary["run/status"])
    return folder


def write_baseline(runs, algorithm, rows, **more):
    """Write a sequential run where a `runs_dir` keeps its baselines."""
    number = len([*runs.glob("baselines/*")])
    folder = write_trained(runs / "baselines" / f"new {number}", algorithm, rows, workers=1, **more)
    return folder.rename(folder.with_name(Record(folder).manifest()["id"]))


def write_sweep(runs, needs, config=None, **more):
    """Write a job for each learning rate and seed; `needs[rate][seed]` are the epochs that its baseline needs."""
    for rate, by_seed in needs.items():
        for seed, epochs in enumerate(by_seed):
            common = {"seed": seed, "config": {"algorithm": {"learning_rate": rate}}}
            baseline = write_baseline(runs, f"sgd(learning_rate={rate})", curve(epochs), **common)
            common["config"] |= config or {}
            folder = runs / "sweeps" / "one" / f"{rate}-{seed}"
            write_trained(folder, f"ddp(learning_rate={rate})", curve(4, epoch_s=0.5), baseline, **common, **more)
    return runs / "sweeps" / "one"


def keep_command(folder, *arguments, cwd=".", config_dirs=()):
    """Write the command line of a run as Hydra does."""
    sources = [{"path": path, "provider": "command-line"} for path in config_dirs]
    hydra = {"overrides": {"hydra": [], "task": arguments}, "runtime": {"cwd": str(cwd), "config_sources": sources}}
    (folder / ".hydra").mkdir()
    (folder / ".hydra/hydra.yaml").write_text(json.dumps({"hydra": hydra}))


def files(folder):
    """Return the content of all files in a folder."""
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
