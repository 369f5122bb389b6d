"""What the user asks of `twinclock plan`: a problem, a cluster, a global batch, and what is not to be searched."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from algorithms.parts.parallelize.settings import SplitSettings
from hardware.simulated.machine import Simulated
from hardware.simulated.prediction.replay.run import can_replay
from harness.commands.plan.preference import MANY_GPUS
from harness.errors import UserError, require
from harness.runner.build import build_setup
from harness.runner.setup import Setup
from harness.settings.build import target_class
from harness.settings.composing import composed
from harness.settings.mistakes import MISTAKES, sentence

AXES = ("data", "context", "tensor", "pipeline", "expert")
_NOT_OFFERED = {  # by preset, the settings that stay as it has them, since its framework offers no other value
    "nanotron": ("shard_data", "pipeline_schedule", "checkpointing", "mesh.context", "mesh.expert"),
    "torchtitan": ("distributed_optimizer",),
}
# From 128 GPUs on, nanotron's best pipeline took 1.1 to 2.5 times as long as its best other layout, in five of six
# sweeps of The Ultra-Scale Playbook (experiments/benchmarks/best_layouts.py).
_SLOW_PIPELINES = ("nanotron",)
_DEFAULTS = {"algorithm": "megatron", "hardware": "sim_dgx"}
_FROM_FLAGS = ("algorithm.batch_size", "algorithm.micro_batches", "algorithm.accumulate")


@dataclass(frozen=True)
class PlanQuestion:
    """A question for the planner.

    Args:
        setup: the run, in no particular layout yet.
        settings: the command-line overrides that compose it.
        pinned: the keys of the user's own settings.
        micro_batch: None if it is searched.
        is_probe: whether its predictions also find the memory of each block (probes.py).
    """

    setup: Setup
    settings: Sequence[str]
    pinned: frozenset[str]
    global_batch: int
    micro_batch: int | None
    config_dir: Path | None
    is_probe: bool = False

    @property
    def algorithm(self) -> Any:
        """The framework preset, a `Parallel3D`."""
        return self.setup.algorithm

    @property
    def hardware(self) -> Any:
        """The cluster, a `Simulated`."""
        return self.setup.hardware

    @property
    def gpus(self) -> int:
        """The number of GPUs."""
        return self.hardware.workers_offered

    @property
    def doubts_network(self) -> bool:
        """Whether the cluster is large, and its unmeasured collectives may be far slower than modelled."""
        timings = getattr(self.hardware.protocol, "timings", ())
        return self.gpus >= MANY_GPUS and not any(timing.num_hosts > 1 for timing in timings)

    @property
    def doubts_pipelines(self) -> bool:
        """Whether the framework's published pipelines on this many GPUs were far slower than they are predicted."""
        return self.gpus >= MANY_GPUS and self.setup.choices["algorithm"] in _SLOW_PIPELINES

    @cached_property
    def not_offered(self) -> list[str]:
        """The settings of the algorithm that are not searched because of the preset's framework."""
        return [name for name in _NOT_OFFERED.get(self.setup.choices["algorithm"], ()) if not self._is_pinned(name)]

    def searches(self, name: str) -> bool:
        """Return whether a setting of the algorithm, such as "mesh.tensor", is left to the planner."""
        return not (self._is_pinned(name) or name in self.not_offered)

    def _is_pinned(self, name: str) -> bool:
        parent = name.split(".")[0]  # setting the whole "mesh" also pins "mesh.tensor"
        return not self.pinned.isdisjoint({f"algorithm.{name}", f"algorithm/{name}", f"algorithm.{parent}"})

    def with_gpus(self, gpus: int) -> PlanQuestion:
        """Return the same question for a larger cluster."""
        settings = [setting for setting in self.settings if key_of(setting) != "hardware.num_workers"]
        return replace(self, setup=self.setup.with_workers(gpus), settings=[*settings, f"hardware.num_workers={gpus}"])


def key_of(setting: str) -> str:
    """Return the key of a setting.

    >>> key_of("++problem.fake=true")
    'problem.fake'
    """
    return setting.partition("=")[0].lstrip("+~")


def asked(settings: Sequence[str], global_batch: int, micro_batch: int | None, config_dir: Path | None) -> PlanQuestion:
    """Compose a question, with fake tensors and mixed precision unless the settings say otherwise.

    Raises:
        UserError: naming the setting that a plan cannot have.
    """
    keys = frozenset(map(key_of, settings))
    for setting in settings:
        require("=" in setting or setting.startswith("~"), "a setting", "must have the form key=value", setting)
        key = key_of(setting)
        require(key not in _FROM_FLAGS, key, "follows from --global-batch and --micro-batch", setting)
    if not keys & {"problem", "experiment"}:
        raise UserError("a plan needs a model: add a setting such as problem=transformer_8b")
    overrides = [*(f"{key}={option}" for key, option in _DEFAULTS.items() if key not in keys), *settings]
    try:
        config = composed(overrides, config_dir, as_hydra=True)
        if added := _choose_problem_settings(config, keys) + _choose_device_settings(config, keys):
            overrides = [*overrides, *added]
            config = composed(overrides, config_dir, as_hydra=True)
    except MISTAKES as error:
        raise UserError(sentence(error)) from error
    setup = build_setup(config)
    _check_plannable(setup)
    return PlanQuestion(setup, overrides, keys, global_batch, micro_batch, config_dir)


def _choose_problem_settings(config: Any, keys: frozenset[str]) -> list[str]:
    """Return the settings for fake tensors and bfloat16, except the user's `keys`; none if `autocast` is no setting."""
    problem = config.problem
    added = []
    if not problem.get("fake") and "problem.fake" not in keys:
        added.append("problem.fake=true" if "fake" in problem else "+problem.fake=true")
    if problem.get("dtype") != "bfloat16" and not keys & {"problem.dtype", "algorithm.autocast"}:
        has_bfloat16 = "bfloat16" in getattr(target_class(problem, "problem"), "dtypes", ())
        added.append("problem.dtype=bfloat16" if has_bfloat16 else "algorithm.autocast=bfloat16")
    return added if "autocast" in config.algorithm else []


def _choose_device_settings(config: Any, keys: frozenset[str]) -> list[str]:
    """Return the settings that price matmuls as float16 on GPUs whose tensor cores lack bfloat16."""
    devices = {"compute": config.hardware.get("compute") or {}}  # the kinds of GPU, by their keys under `hardware`
    for rank, device in (config.hardware.get("compute_from_rank") or {}).items():
        devices[f"compute_from_rank.{rank}"] = device
    added = []
    for name, device in devices.items():
        rates = device.get("flops_per_s") or {}
        key = f"hardware.{name}.matmul_precision"
        lacks_bfloat16 = rates.get("float16", 0) > 2 * rates.get("bfloat16", float("inf"))  # under half of the rate
        if lacks_bfloat16 and not device.get("matmul_precision") and not keys & {key, "problem.dtype"}:
            added.append(f"{key}=float16")
    return added


def _check_plannable(setup: Setup) -> None:
    hardware = setup.hardware
    choices = setup.choices
    has_gpus = isinstance(hardware, Simulated) and hardware.memory is None and all(map(can_replay, hardware.devices))
    require(has_gpus, "hardware", "must be simulated GPUs, such as sim_dgx or sim_pcie_l40s", choices["hardware"])
    rule = "must be megatron, nanotron, torchtitan or parallel_3d, whose layouts include those of DDP and FSDP"
    has_mesh = isinstance(setup.algorithm, SplitSettings) and setup.algorithm.describe_split(1).mesh is not None
    require(has_mesh, "algorithm", rule, choices["algorithm"])
    require(setup.problem.is_fake, "problem.fake", "must be true for a plan, which computes no values", "false")
    assert isinstance(hardware, Simulated)
    for device in hardware.devices:
        rule = "must be a number for a plan, which asks what fits"
        require(getattr(device, "memory_bytes", None) is not None, "hardware.compute.memory_bytes", rule, "null")
    hardware.check()
