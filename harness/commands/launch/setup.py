"""Build and check the hardware and the tracking of a script's run, and give the run its identity."""

import hashlib
import os
import re
import shlex
import sys
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

from omegaconf import DictConfig, OmegaConf

from hardware.base import Hardware
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.real import run as real
from hardware.launcher.simulated import run as simulated
from hardware.launcher.simulated.spawns.layout import MAX_RANKS
from hardware.simulated.machine import Simulated
from harness.calibration.in_use import (
    describe_calibration,
    is_calibrated,
    open_calibration,
    prepare_calibration,
    warn_about_calibration,
)
from harness.calibration.parts import FOR_SCRIPTS
from harness.environment import torch_versions
from harness.errors import UserError, require
from harness.records.canonical import digest
from harness.records.manifest import RunInfo, new_run_id, run_name
from harness.records.masking import mask_settings
from harness.records.secret_values import hide_script_arguments
from harness.records.tracking import Tracking
from harness.records.tracking.users_tracker import wrap_tracker
from harness.settings.build import build
from harness.settings.class_defaults import list_class_defaults
from harness.settings.composing import composed
from harness.settings.from_environment import recorded_config, settings_from_environment, with_types
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

PROBLEM = "scripts"  # stands where other runs name their problem, so that all scripts are compared in one table


@dataclass(frozen=True)
class ScriptSetup:
    """One run of a script, ready to start.

    Args:
        options: the run's options, with `--nproc-per-node auto` resolved to a number.
        notices: one line for each difference from what was asked for.
    """

    options: LaunchOptions
    hardware: Hardware
    tracking: Tracking
    info: RunInfo
    runs_dir: Path  # the folder of all runs
    notices: list[str]


def set_up(options: LaunchOptions, sweep: str | None = None) -> ScriptSetup:
    """Build and check what a run needs. `sweep` names the sweep that the run belongs to, if any.

    Raises:
        UserError, and Hydra's errors of `MISTAKES`: if the run cannot work.
    """
    config = composed([f"hardware={options.hardware}", *options.overrides], options.config_dir)
    require(bool(config.runs_dir), "runs_dir", "must name a folder", config.runs_dir)
    if config.hardware.get("transport") == "auto":
        config.hardware.transport = "gloo"  # a script creates torch's own process groups
    _calibrate_for(config.hardware)
    if "id" in config.tracking and not any(override.startswith("tracking.id=") for override in options.overrides):
        config.tracking.id = None  # WANDB_RUN_ID names the script's own run
    options = _apply_layout(config.hardware, options)
    hardware = build(config.hardware, "hardware")
    tracking = wrap_tracker(build(config.tracking, "tracking"))
    _check_options(options, hardware.workers_offered)
    if hardware.known_settings.tf32 is not None or hardware.known_settings.cudnn_benchmark:
        fix = "set torch.backends.cuda.matmul.allow_tf32 and torch.backends.cudnn.benchmark in the script"
        raise UserError(f"hardware.tf32 and hardware.cudnn_benchmark do not reach a script of yours: {fix}")
    notices = simulated.check(hardware, options) if isinstance(hardware, Simulated) else real.check(hardware, options)
    ignored = [f"{flag} has no effect: --log-rank chooses the output to show" for flag in options.agent.ignored]
    info = _describe_run(options, hardware, config, sweep)
    notices = [*torch_versions.notes(), *notices, *ignored]
    return ScriptSetup(options, hardware, tracking, info, Path(str(config.runs_dir)).absolute(), notices)


def resized(setup: ScriptSetup, num_ranks: int) -> RunInfo:
    """Return the identity of a run whose script has started this number of ranks itself."""
    info = setup.info
    config = info.config
    script_name = info.tags[0]
    script = {key: config["algorithm"][key] for key in ("source", "arguments")}
    return replace(
        info,
        name=run_name(info.kind, script_name, setup.options.hardware, num_ranks, info.seed),
        num_workers=num_ranks,
        pair_id=digest({"script": mask_settings(script), "num_workers": num_ranks, "seed": info.seed}),
        config=config | {"hardware": config["hardware"] | {"num_workers": num_ranks}},
    )


def _calibrate_for(hardware: DictConfig) -> None:
    if is_calibrated(hardware):
        progress = Progress(Terminal(file=sys.stderr))
        open_calibration(progress)
        prepare_calibration(FOR_SCRIPTS, progress)
        if warning := warn_about_calibration(describe_calibration(hardware)):
            progress.say(f"warning: {warning}")


def _apply_layout(hardware: DictConfig, options: LaunchOptions) -> LaunchOptions:
    """Put the ranks' layout into the hardware's settings; return the options with --nproc-per-node auto resolved."""
    if "pinning" in hardware and not any(override.startswith("hardware.pinning=") for override in options.overrides):
        hardware.pinning = False  # torchrun does not pin ranks to cores either
    per_host = OmegaConf.select(hardware, "network.devices_per_host")
    per_node = options.ranks_per_node
    if per_node == "auto":
        is_cluster = "network" in hardware and hardware.get("memory") is None  # simulated workers that share no memory
        per_node = (per_host or 1) if is_cluster else build(hardware, "hardware").workers_offered
        options = replace(options, ranks_per_node=per_node, num_workers=per_node * (options.num_nodes or 1))
    if options.num_workers is not None:
        hardware.num_workers = options.num_workers
    if isinstance(per_node, int) and isinstance(per_host, int):
        rule = f"must be at most hardware.network.devices_per_host={per_host}: raise that, or --nnodes"
        require(per_node <= per_host, "--nproc-per-node", rule, per_node)
        if options.num_nodes != 1:  # shrink the simulated hosts, so that each holds the ranks of one node
            hardware.network.devices_per_host = per_node
    return options


def _check_options(options: LaunchOptions, num_ranks: int) -> None:
    rule = f"must be at most {MAX_RANKS}, since each rank of a script is a process of this machine"
    require(num_ranks <= MAX_RANKS, "the number of ranks", rule, num_ranks)
    if max(options.shown(num_ranks)) >= num_ranks:
        raise UserError(f"--log-rank must be below the number of ranks, {num_ranks}, or all, got {options.log_rank}")
    path = Path(options.timeline or "").resolve()
    if options.timeline and (path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK)):
        raise UserError(f"--timeline {options.timeline} cannot be written: name a file in a folder that is writable")


def _describe_run(options: LaunchOptions, hardware: Hardware, config: DictConfig, sweep: str | None) -> RunInfo:
    """Return the identity of a run. The script stands where other runs name their algorithm."""
    source = options.source()
    num_ranks = hardware.workers_offered
    assert source is not None
    name = re.sub(r"[^\w.+-]", "_", str(options.script) if options.is_module else source.stem)[:48]
    arguments = shlex.join(hide_script_arguments(options.arguments))
    script = {"source": hashlib.sha256(source.read_bytes()).hexdigest()[:8], "arguments": arguments}
    plain = {key: cast(Any, OmegaConf.to_container(config[key], resolve=True)) for key in ("hardware", "tracking")}
    torchrun = {"nnodes": options.num_nodes, "nproc_per_node": options.ranks_per_node, "flags": options.agent.flags}
    plain |= {
        "algorithm": script | {"fake": options.fake},
        "budget": {"steps": options.steps},
        "script": {"path": str(source.absolute()), "folder": os.getcwd(), "scaling": options.scaling},
        "torchrun": torchrun,
        "seed": options.seed,
        "runs_dir": config.runs_dir,
    }
    tags = [name, options.hardware, PROBLEM]  # `resized` and launch.py read these by their positions
    if options.fake:
        tags.append("fake")
    recorded = recorded_config(plain, with_types(settings_from_environment(config), {"hardware": hardware}))
    return RunInfo(
        id=new_run_id(),
        name=run_name(hardware.kind, name, options.hardware, num_ranks, options.seed),
        kind=hardware.kind,
        clock_kind=hardware.clock_kind,
        num_workers=num_ranks,
        seed=options.seed,
        pair_id=digest({"script": mask_settings(script), "num_workers": num_ranks, "seed": options.seed}),
        problem_id=digest({"script": mask_settings(script), "seed": options.seed}),
        group=sweep,
        tags=tags,
        config=recorded,
        defaults=list_class_defaults(hardware, recorded["hardware"], "hardware"),
        varied={"hardware": options.hardware, "hardware.num_workers": num_ranks, "seed": options.seed} if sweep else {},
    )
