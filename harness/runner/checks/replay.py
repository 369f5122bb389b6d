"""Refuses a `replay` of a run with other settings."""

from dataclasses import asdict
from pathlib import Path
from typing import Any

from harness.core.contract.interleaving import FILE, read
from harness.errors import UserError
from harness.records.canonical import first_difference, plain
from harness.records.record import Record
from harness.runner.identity import describe_run
from harness.runner.setup import Setup
from harness.settings.build import class_path


def check_replay(setup: Setup) -> list[str]:
    """Refuse to replay a run that differs in anything but hardware and the number of observations."""
    # The number of observations may differ, since decisions are recorded for every update, observed or not.
    if setup.settings.replay is None:
        return []
    field = f"replay={setup.settings.replay}"
    if setup.algorithm.servers() and setup.hardware.known_settings.deaths:
        raise UserError(f"{field} cannot repeat what servers do after hardware.deaths: leave out one of them")
    directory = Path(setup.settings.replay)
    read(directory / FILE)  # this refuses a missing or damaged file of decisions
    manifest = Record(directory).manifest()
    info = describe_run(setup, {}, None)
    workers = {"num_workers": manifest.get("num_workers")}
    config = manifest.get("config", {})
    config = {**config.get("settings", {}), **config}  # a baseline's manifest has these keys under `settings`
    units = ("epochs", "steps", "tokens", "rounds")
    earlier_limits = {unit: config.get("budget", {}).get(unit) for unit in units}
    limits = {unit: getattr(setup.settings.budget, unit) for unit in units}
    if manifest.get("pair_id") == info.pair_id and earlier_limits == limits:
        return []
    # The runs differ. Find the first setting that does, for the message.
    parts = {group: getattr(setup, group) for group in ("algorithm", "problem", "data")}
    this_run: dict[str, Any] = {group: {"_target_": class_path(part), **asdict(part)} for group, part in parts.items()}
    this_run |= {"hardware": {"num_workers": info.num_workers}, "seed": info.seed, "budget": limits}
    replayed_run = {key: config.get(key) for key in this_run} | {"hardware": workers, "budget": earlier_limits}
    differs = first_difference(replayed_run, plain(this_run)) or f"got {manifest.get('name')!r}"
    same = "algorithm, problem, data, workers, seed and budget"
    raise UserError(f"{field} must name a run of the same {same}: {differs}")
