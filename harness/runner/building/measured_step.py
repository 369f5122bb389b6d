"""Finds the factor of computing times with which the simulator reproduces a measured step.

Only computing is scaled, of devices and of their hosts. A step on one device says nothing about the network, and a
factor that included the network would carry a framework's slow kernels over to the links of another cluster.
"""

import math
import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from omegaconf import DictConfig, OmegaConf, open_dict

from algorithms.all_reduce import AllReduce
from algorithms.parts.compression.compressor import Uncompressed
from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.optimizers.embeddings import name_embeddings
from algorithms.parts.optimizers.schedules import Constant
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.budget import USUAL_EPOCHS, Budget
from harness.errors import UserError, require
from harness.problems.built_in.sized import Sized
from harness.problems.without_values import without_values
from harness.records.record import Record
from harness.runner.building.components import build_unscaled_setup
from harness.runner.program.making import make_program
from harness.runner.scaling import Scaling
from harness.runner.settings import Settings, Weights
from harness.runner.setup import Setup
from harness.sampling.policies import Partitioned
from harness.settings.arguments import is_override
from harness.settings.composing import quoted
from harness.settings.defaults import written
from harness.settings.invocation import make_current, restored
from harness.settings.mistakes import MISTAKES, sentence
from harness.settings.outside_hydra import composed_command
from harness.target import Target
from harness.terminal.caveats import is_disturbed

TOLERANCE = 0.002  # the fraction by which the scaled prediction may miss the measured step
_MOST_PREDICTIONS = 8
_LEAST_SHARE = 0.2  # computing must take this share of a step; with less, the network's error would decide the factor
_USUAL_FACTOR = 4.0  # a factor above this, or below its inverse, hints at a wrong unit, batch or dtype
_STEPS = 8  # the fewest steps that time a model with values
_GROUPS = ("algorithm", "problem", "hardware")
_OF_A_DEVICE_STEP = ("algorithm.batch_size", "algorithm.autocast", "problem", "timed_as", "hardware.compute")
_FREE = ("num_workers", "seed", "parameters")  # the last parts of settings that a measured step does not depend on
_ADD_COMMAND = "add that step's command, as in measured.settings='algorithm=... problem=... hardware=...'"
_factors: dict[str, tuple[float, float]] = {}  # this process's cache, since trials and jobs have the same measurement


class _Step(NamedTuple):
    """A measured step: the run that predicts it, its seconds, where it comes from, and why it may be wrong."""

    setup: Setup
    seconds: float
    origin: str
    warning: str = ""


def add_step(setup: Setup, scaling: Scaling) -> Scaling:
    """Return `scaling`, which covers only collectives, with the factor of computing times from the measured step.

    Raises:
        UserError: if the step cannot be predicted, or says nothing about this run's computing.
    """
    measured = setup.settings.measured
    name = f"measured.run={measured.run}" if measured.run else f"measured.step_s={measured.step_s:g}"
    try:
        _check_scalable(setup)
        _check_sweep(setup)
        with restored():
            step = _read_run(setup) if measured.run else _describe_step(setup)
            _check_devices(setup, step.setup)
            reference = _strip_run(step.setup, scaling)
            key = repr((reference.algorithm, reference.problem, reference.hardware, step.seconds))
            if key not in _factors:
                _factors[key] = solve_factor(partial(_predict_step, reference), step.seconds)
    except UserError as error:
        raise UserError(f"{name}: {error}") from error
    factor, unscaled_s = _factors[key]
    note = f"a step of {step.seconds:.4g} s {step.origin}, predicted at {unscaled_s:.4g} s"
    note += f": computing takes {factor:.3g} times as long"
    if not 1 / _USUAL_FACTOR < factor < _USUAL_FACTOR:
        note += ", which is unusual: check the step's unit, batch size and dtype"
    note = "; ".join(filter(None, (note, scaling.note)))
    return replace(scaling, compute_factor=factor, note=note, device=name_device(setup), warning=step.warning)


def solve_factor(predict: Callable[[float], float], measured_s: float) -> tuple[float, float]:
    """Return the factor at which `predict` gives the measured time, by the secant method, and the unscaled time.

    >>> factor, unscaled_s = solve_factor(lambda factor: 1 + 2 * factor, 4.0)
    >>> round(factor, 6), unscaled_s
    (1.5, 3.0)

    Raises:
        UserError: if the time hardly depends on the factor.
    """
    factor = 1.0
    unscaled_s = step_s = slope_s = predict(factor)  # the first slope assumes that the whole step is computing
    for _ in range(_MOST_PREDICTIONS):
        if slope_s * factor < _LEAST_SHARE * step_s:
            break
        if abs(step_s / measured_s - 1) <= TOLERANCE:
            return factor, unscaled_s
        change = (measured_s - step_s) / slope_s
        if factor + change <= 0:
            break
        before_s = step_s
        factor += change
        step_s = predict(factor)
        slope_s = (step_s - before_s) / change
    cause = f"the speed of computing cannot explain {measured_s:.4g} s, since communication decides it"
    fix = "measure a step on fewer devices, or give the network's measured.collectives"
    raise UserError(f"that step is predicted at {unscaled_s:.4g} s, and {cause}: {fix}")


def _check_scalable(setup: Setup) -> None:
    if setup.timed_as is None and setup.hardware.runs_kernels and setup.problem.kernel is not None:
        problem = f"problem={setup.choices['problem']}"
        raise UserError(f"the native kernels of {problem} are not scaled: use hardware=sim_here, which measures them")


def _check_sweep(setup: Setup) -> None:
    """Refuse a sweep over a setting on which the measured step depends, since all jobs would get the same step time."""
    measured = setup.settings.measured
    if measured.settings or not setup.invocation.is_job:
        return
    shared = ("hardware",) if measured.run else _OF_A_DEVICE_STEP
    for key in setup.invocation.varied:
        if key.replace("/", ".").startswith(shared) and not key.endswith(_FREE):
            raise UserError(f"the sweep varies {key}, and the step was measured with one value: {_ADD_COMMAND}")


def _check_devices(setup: Setup, reference: Setup) -> None:
    """Refuse a step of another device. Its factor does not carry over."""
    rule = "must name simulated hardware, such as hardware=sim_dgx"
    require(reference.hardware.kind == "simulated", "measured.settings", rule, reference.choices["hardware"])
    device = name_device(setup)
    other = name_device(reference)
    if device != other:
        raise UserError(f"a step on {other} does not predict {device}: give both the same hardware/compute")


def name_device(setup: Setup) -> str:
    """Return the name of a simulated run's first kind of device."""
    gpu = getattr(setup.hardware.known_settings.compute, "gpu", None)
    kind = "a GPU" if setup.hardware.has_gpus else "a CPU"
    return gpu.name if gpu else kind


def _describe_step(setup: Setup) -> _Step:
    """Return the step that `measured.step_s` gives the time of."""
    measured = setup.settings.measured
    assert measured.step_s is not None
    if not measured.settings:
        reference = _move_to_one_device(setup if setup.timed_as is None else setup.large())
        return _Step(reference, measured.step_s, f"for a batch of {setup.algorithm.batch_size} on one device")
    overrides = _split_settings(measured.settings)
    keys = {override.partition("=")[0] for override in overrides}
    rule = "must be the whole command of that step, with algorithm=, problem= and hardware="
    require(keys >= set(_GROUPS) or "experiment" in keys, "measured.settings", rule, measured.settings)
    reference = build_unscaled_setup(_compose_config(setup, overrides))
    reference = reference if reference.timed_as is None else reference.large()
    problem = setup.timed_as or setup.problem
    if isinstance(problem, Sized) and isinstance(reference.problem, Sized):
        size = reference.problem.batch_size
        field = "timed_as.batch_size" if setup.timed_as else "problem.batch_size"
        rule = f"must be {size}, the batch of the measured step"
        require(problem.batch_size == size, field, rule, problem.batch_size)
    return _Step(reference, measured.step_s, f"with {measured.settings}")


def _move_to_one_device(setup: Setup) -> Setup:
    """Return plain training with a run's model, batch and optimizer, so that all algorithms get the same factor."""
    algorithm = setup.algorithm
    has_whole_models = isinstance(algorithm, OuterAlgorithm) and algorithm.inner.has_whole_models
    if algorithm.splits_model and not has_whole_models:
        name = f"algorithm={setup.choices['algorithm']}"
        raise UserError(f"{name} splits the model, so its step needs a layout: {_ADD_COMMAND}")
    if setup.preflight.float8:
        raise UserError(f"the step may have been measured with or without float8: {_ADD_COMMAND}")
    plain = AllReduce(
        learning_rate=setup.problem.minibatch_learning_rate,
        batch_size=algorithm.batch_size,
        linear_scaling=False,
        accumulate=algorithm.known_settings.accumulate,
        optimizer=algorithm.known_settings.optimizer or PlainSGD(0.0),
        schedule=Constant(warmup_epochs=0.0, warmup_start=1.0),
        compression=Uncompressed(),
    )
    if isinstance(algorithm, GradientAlgorithm):
        plain = replace(plain, max_grad_norm=algorithm.max_grad_norm, autocast=algorithm.autocast)
    hardware: Any = setup.hardware.even()
    hardware = replace(hardware, num_workers=1, compute_from_rank={})
    return replace(setup, algorithm=plain, hardware=hardware, choices=setup.choices | {"algorithm": "all_reduce"})


def _read_run(setup: Setup) -> _Step:
    """Return the step of a real run, with that run's algorithm, problem and workers on the simulated hardware."""
    measured = setup.settings.measured
    record = Record(Path(str(measured.run)).expanduser())
    if not (record.directory / "manifest.json").is_file():
        raise UserError("there is no manifest.json: name the folder of one real run")
    manifest = record.manifest()
    stored = manifest.get("config", {})
    if manifest.get("kind") != "real" or not all("_target_" in (stored.get(group) or {}) for group in _GROUPS):
        raise UserError("it is no real run of `twinclock run`: name one, or give measured.step_s")
    gpus = " and ".join(sorted({device["name"] for device in manifest.get("facts", {}).get("devices", [])}))
    if bool(gpus) != setup.hardware.has_gpus:
        raise UserError(f"a step on {gpus or 'a CPU'} does not predict {name_device(setup)}: choose such hardware")
    of_hardware = ("hardware", "experiment")
    overrides = [word for word in setup.invocation.overrides if word.lstrip("+~").startswith(of_hardware)]
    config = _compose_config(setup, _split_settings(measured.settings) if measured.settings else overrides)
    with open_dict(config):
        config.algorithm = stored["algorithm"]
        config.problem = stored["problem"]
        config.timed_as = None
        config.hardware.num_workers = manifest["num_workers"]
        config.hardware.tf32 = stored["hardware"].get("tf32")
        has_compiled = "time/compile_s" in record.summary() and "run/uncompiled" not in record.summary()
        if config.hardware.get("compute", {}).get("fused") and not has_compiled:
            config.hardware.compute.fused = False
    settings = [f"{group}.{key}" for group in _GROUPS for key in config[group]]  # so that no default replaces them
    reference = build_unscaled_setup(config, kept=settings)
    stragglers = {int(rank): factor for rank, factor in (stored["hardware"].get("stragglers") or {}).items()}
    require(not stragglers, "its hardware.stragglers", "must be empty: name a run with even workers", stragglers)
    absences = stored.get("faults", {}).get("availability")
    require(not absences, "its faults.availability", "must be null: name a run whose workers stay", absences)
    choices = reference.choices | {"algorithm": manifest["tags"][0], "problem": manifest["tags"][2]}
    reference = replace(reference, hardware=reference.hardware.even(), choices=choices)
    origin = f"in the run {manifest['name']} (as {measured.settings or ' '.join(overrides) or 'this hardware'})"
    if gpus and gpus != name_device(setup):
        origin += f" on {gpus} (the times are now those of that GPU, not of {name_device(setup)})"
    seconds = _count_samples(reference) / _find_steady_rate(record, reference)
    if not is_disturbed(summary := record.summary()):
        return _Step(reference, seconds, origin)
    cause = f"other programs disturbed measured.run={measured.run} for {summary['perf/disturbed_frac']:.0%} of its time"
    return _Step(reference, seconds, origin, f"{cause}, so these times are too long: repeat that run on idle cores")


def _find_steady_rate(record: Record, reference: Setup) -> float:
    """Return a run's samples per second, without its first interval, in which it warms up."""
    if record.manifest().get("changes"):
        raise UserError("its settings changed when it was resumed: name a run that kept them")
    rows = [row for row in record.rows() if row.get("progress/sample") and row.get("perf/samples_per_s")]
    if len(rows) < 2:
        raise UserError("it has timed no step after its first ones: name a longer run")
    if reference.algorithm.synchronous and (reference.preflight.period or 1) == 1:  # a median leaves out checkpoints
        return median(row["perf/samples_per_s"] for row in rows[1:])
    return (rows[-1]["progress/sample"] - rows[0]["progress/sample"]) / (rows[-1]["time/run_s"] - rows[0]["time/run_s"])


def _split_settings(text: str) -> list[str]:
    """Return the overrides in a command line, which may be one that a plan has printed."""
    try:
        words = shlex.split(text.removeprefix("twinclock run "))
    except ValueError as error:
        raise UserError(f"measured.settings must have its quotes in pairs, got {text}") from error
    for word in words:
        require(is_override(word), "measured.settings", "must consist of settings of the form key=value", word)
    return words


def _compose_config(setup: Setup, overrides: Sequence[str]) -> DictConfig:
    """Return the configuration of another command with this run's folders of options, and make it the current one."""
    folders = setup.invocation.arguments[: -len(setup.invocation.overrides) or None]  # without overrides, take all
    try:
        config = composed_command([*folders, *map(quoted, overrides)])
    except MISTAKES as error:
        raise UserError(f"in measured.settings, {sentence(error)}") from error
    make_current(config)
    for group in ("problem", "timed_as"):
        if written(config, f"{group}.step_s") == "${measured.step_s}":  # a sized model
            config[group].step_s = setup.settings.measured.step_s
    return OmegaConf.masked_copy(config, [str(key) for key in config if key not in ("hydra", "measured")])


def _strip_run(setup: Setup, scaling: Scaling) -> Setup:
    """Return a run that only takes steps, over the measured network. On GPUs it computes no values."""
    settings = Settings(0, Budget(USUAL_EPOCHS, 1), Target(None), "none", None, setup.settings.runs_dir, Weights(False))
    problem = setup.problem
    can_be_fake = setup.algorithm.supports_fake_tensors and not setup.hardware.why_no_fake_tensors
    if setup.hardware.has_gpus and can_be_fake and not problem.is_fake:
        fake: dict[str, Any] = {"fake": True}
        problem = replace(problem, **fake) if hasattr(problem, "fake") else without_values(problem)
    rule = "must be one that this algorithm and hardware can predict, as algorithm=ddp hardware=sim_dgx can"
    require(can_be_fake or not problem.is_fake, "problem", rule, setup.choices["problem"])
    replace(setup, settings=settings).machine.check(setup.num_servers)
    setup = replace(setup, algorithm=name_embeddings(setup.algorithm, problem))
    hardware = scaling.scale_hardware(setup.hardware)
    return replace(setup, problem=problem, hardware=hardware, data=Partitioned("index"), settings=settings)


def _count_samples(setup: Setup) -> int:
    """Return the samples in one batch of every worker."""
    return setup.algorithm.count_batch_samples(setup.problem) * setup.preflight.batch_of(0, setup.num_workers)[1]


def _predict_step(setup: Setup, factor: float) -> float:
    """Return the seconds of a step at a factor of computing times. A step that was measured has had enough memory."""
    setup = replace(setup, hardware=Scaling(compute_factor=factor).scale_hardware(setup.hardware))
    if not setup.problem.is_fake:
        period = setup.preflight.period or 1
        steps = math.ceil(_STEPS / period) * period
        return (_time_steps(setup, 2 * steps) - _time_steps(setup, steps)) / steps  # the difference omits the start
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    if "predicted/step_s" not in execution.metrics:
        raise execution.failure or UserError(execution.metrics.get("predicted/unknown", "that run takes no steps"))
    return execution.metrics["predicted/step_s"]


def _time_steps(setup: Setup, steps: int) -> float:
    budget = Budget(steps * _count_samples(setup) / setup.problem.num_samples, 1)
    setup = replace(setup, settings=replace(setup.settings, budget=budget))
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution.run_s
