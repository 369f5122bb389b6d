"""The rows of a tuning, one for each combination of the values on the command line, and their baselines."""

import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from omegaconf import DictConfig

from harness.commands.sweeps.fitting import explain_omissions, fit_settings
from harness.commands.sweeps.plan import combinations
from harness.errors import UserError, require
from harness.records.canonical import digest
from harness.records.mixed_loss import AVERAGED
from harness.records.stream_loss import FAIR
from harness.runner.baselines.origin import describe_hardware
from harness.runner.baselines.setups import make_matching_baseline
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.checks.budget import why_length_matters
from harness.runner.data_turns import take_turn_to_load
from harness.runner.identity import describe_run
from harness.runner.prediction.checks import describe_lack_of_losses
from harness.runner.rates.questions import pose_baseline_question, pose_row_question
from harness.runner.rates.running import why_not_tunable
from harness.runner.setup import Setup
from harness.settings.arguments import read_setting_key
from harness.settings.composing import composed, quoted
from harness.settings.invocation import replace_overrides
from harness.settings.mistakes import MISTAKES, sentence
from harness.tuning.ladder import Question
from harness.tuning.trials import BATCH, RATE, Settings

WORKERS = "hardware.num_workers"
CHEAPEST = ("hardware=sim_ethernet", "hardware/compute=fixed")  # the hardware that is quickest to simulate
MOST_ROWS = 1000
_NOT_FOR_TUNING = ("baseline", "replay", "checkpoint.", "faults.", "faults/", "sweep", "budget.seconds")


@dataclass(frozen=True)
class Case:
    """The description of a run, from which any process can compose the run.

    Args:
        hidden: further overrides, which the printed commands leave out.
        is_sequential: whether the case is the run's sequential baseline.
        is_real: whether the run uses real hardware, and so needs this machine for itself.
        folder: the folder of the run's record; "" for a trial.
        mixed_loss: how the tuning evaluates a loss of means and sums (harness/records/mixed_loss.py).
        stream_samples: the samples of a stream on which it measures `train/loss` (harness/records/stream_loss.py).
        weighs_replicas: whether gossip and local steps weight unequal shards by default.
    """

    overrides: tuple[str, ...]
    config_dir: str | None
    hidden: tuple[str, ...] = ()
    is_sequential: bool = False
    is_real: bool = False
    folder: str = ""
    mixed_loss: str | None = AVERAGED
    stream_samples: str = FAIR
    weighs_replicas: bool = True

    def config(self, *more: str) -> DictConfig:
        """Compose the run's configuration with further overrides, and make it Hydra's current configuration.

        Raises:
            UserError: if Hydra refuses the overrides.
        """
        overrides = [*self.overrides, *self.hidden, *more]
        try:
            return composed(overrides, Path(self.config_dir) if self.config_dir else None, as_hydra=True)
        except MISTAKES as error:
            raise UserError(sentence(error, overrides)) from error

    def with_workers(self, num_workers: int) -> Case:
        """Return the same case with another number of workers."""
        return replace(self, overrides=(*_drop_keys(self.overrides, WORKERS), f"{WORKERS}={num_workers}"))

    def with_overrides(self, overrides: Sequence[str]) -> Case:
        """Return the same case with further overrides, which replace the earlier ones of their keys."""
        return replace(self, overrides=tuple(replace_overrides(self.overrides, overrides)))


@dataclass(frozen=True)
class TuningRow:
    """One algorithm on one machine and number of workers, or a sequential baseline.

    Args:
        setup: the row's run with the user's settings; a baseline has the setup of a row that it belongs to.
        varied: the row's overrides that other rows do not have, except algorithm, hardware and workers.
        cheap: the same run on the hardware that is quickest to simulate, for trials that count epochs and need no time.
        question: what the search has to find for this row, and where it starts.
    """

    case: Case
    cheap: Case
    setup: Setup
    varied: tuple[str, ...]
    question: Question

    @property
    def contest(self) -> tuple[str, str, str]:
        """The problem, the target and the clock. Rows that share them are ranked together and have one baseline."""
        return describe_run(self.setup, {}, None).problem_id, str(self.setup.settings.target), self.setup.hardware.kind

    @property
    def series(self) -> tuple[str, ...]:
        """The algorithm, the hardware and the varied settings. Rows that share them differ only in their workers."""
        return self.setup.choices["algorithm"], self.setup.choices["hardware"], *self.varied

    def __str__(self) -> str:
        name, hardware, *varied = self.series
        if self.case.is_sequential:
            return f"the sequential baseline on {hardware}"
        workers = f"{self.setup.num_workers} worker{'s' if self.setup.num_workers > 1 else ''}"
        return f"{' '.join([name, *varied])} on {workers} of {hardware}"


def set_up_trial(config: DictConfig) -> tuple[Setup, list[str]]:
    """Return a checked setup and its notes. The other defaults are those of a run with a typed learning rate."""
    with take_turn_to_load(config):
        return check_setup(build_setup(config, kept=[RATE]))


def rows_of(
    settings: Sequence[str],
    keys: Sequence[str],
    config_dir: Path | None,
    hidden: Sequence[str] = (),
    restore: Callable[[Case], Case] | None = None,
    tunes_batch: bool = False,
) -> tuple[list[TuningRow], list[str]]:
    """Return the rows of a command line, and notes on the settings and combinations that are left out.

    Args:
        keys: the settings to tune in addition to the learning rate.
        restore: gives the case of a resumed tuning the settings that it had.
        tunes_batch: whether the rows also tune their batch sizes, unless one is typed.

    Raises:
        UserError: if no combination can run, or if no row has one of the keys.
    """
    everything = _expand_settings(settings)
    common = set.intersection(*map(set, everything))
    rows: dict[str, TuningRow] = {}
    refused: dict[str, str] = {}
    folder = str(config_dir.absolute()) if config_dir else None

    def make_row(overrides: Sequence[str], _: int) -> TuningRow:
        distinctive = [word for word in overrides if word not in common]
        case = Case(tuple(overrides), folder, tuple(hidden))
        return _build_row(restore(case) if restore else case, distinctive, keys, tunes_batch)

    fitted = fit_settings(everything, make_row)
    for combination in fitted:
        if combination.built is None:
            refused[shlex.join(word for word in combination.overrides if word not in common)] = combination.refusal
        else:
            rows.setdefault(digest([combination.built.series, combination.built.setup.num_workers]), combination.built)
    if not rows:
        with_typo = [label for label, reason in refused.items() if "did you mean" in reason]
        first = with_typo[0] if with_typo else next(iter(refused))
        is_alike = len(set(refused.values())) == 1
        raise UserError(refused[first] if is_alike else f"no combination can run: with {first}, {refused[first]}")
    tunable_keys = {key for row in rows.values() for key, _ in row.question.others}
    if unknown_keys := set(keys) - tunable_keys:
        key = next(iter(unknown_keys))
        raise UserError(f"--tune {key} is no setting of these algorithms: name a number, such as algorithm.batch_size")
    left_out = [f"{label} is left out: {reason}" for label, reason in refused.items()]
    return list(rows.values()), [*explain_omissions(fitted), *left_out]


def baselines_of(rows: Sequence[TuningRow]) -> list[TuningRow]:
    """Return the sequential runs to tune: one for each problem, machine and optimizer of the rows."""
    return [baseline for baseline, _ in group_by_baseline(rows)]


def group_by_baseline(rows: Sequence[TuningRow]) -> list[tuple[TuningRow, list[TuningRow]]]:
    """Return each sequential run to tune with the rows that it matches, in the order of their numbers of workers."""
    groups: dict[object, tuple[TuningRow, list[TuningRow]]] = {}
    for row in sorted(rows, key=lambda row: row.setup.num_workers):
        sequential = make_matching_baseline(row.setup)
        kind = (  # what tells baselines apart; the rate and the batch size are left out, since they are tuned
            replace(sequential.algorithm, learning_rate=1.0, batch_size=1),
            sequential.algorithm.releases_gil(sequential.problem),  # whether it runs a native kernel
            why_length_matters(sequential) and sequential.epochs,  # the epochs, but only if they affect the steps
        )
        key = row.contest, repr(kind), repr(describe_hardware(sequential))
        if key not in groups:
            case = replace(row.case, is_sequential=True)
            cheap = _find_cheapest_case(case, row.setup) if sequential.problem.kernel is None else case
            question = replace(pose_baseline_question(sequential, case, cheap), epochs=row.question.epochs)
            groups[key] = TuningRow(case, cheap, row.setup, row.varied, question), []
        _, matched = groups[key]
        matched.append(row)
    return list(groups.values())


def _expand_settings(settings: Sequence[str]) -> list[list[str]]:
    """Return the overrides of each combination of values, and refuse settings that a tuning decides itself."""
    for setting in settings:
        key, _, value = setting.partition("=")
        rule = "must be left out, since a tuning chooses its own baseline and the length of its runs, without faults"
        require(not setting.lstrip("+").startswith(_NOT_FOR_TUNING), key, rule, value)
        rule = "must be left out, since a tuning minimises the time to the target; target.metric chooses its metric"
        require(key.lstrip("+") != "objective" or value == "target/time_s", key, rule, value)
    try:
        expanded = combinations([quoted(setting) for setting in settings])
    except MISTAKES as error:
        raise UserError(sentence(error, settings)) from error
    require(len(expanded) <= MOST_ROWS, "the settings", f"must have at most {MOST_ROWS} combinations", len(expanded))
    words = set[str]().union(*expanded)
    for key, fix in (("seed", "use --seeds N"), (RATE, "it is only where the search starts")):
        values = {word for word in words if word.startswith(f"{key}=")}
        if len(values) > 1:
            raise UserError(f"{key} must have one value, got {len(values)}: {fix}")
    return expanded


def _build_row(case: Case, distinctive: Sequence[str], keys: Sequence[str], tunes_batch: bool) -> TuningRow:
    """Check that a case can be tuned, and return its row. `distinctive` are the overrides that not all rows have."""
    config = case.config()
    setup, _ = set_up_trial(config)
    reason = describe_lack_of_losses(setup) if setup.problem.is_fake else why_not_tunable(setup)
    if reason:
        raise UserError(f"nothing can be tuned, since {reason}")
    case = replace(case, is_real=setup.hardware.kind == "real")
    algorithm = setup.algorithm
    # Asynchrony, shared memory and native kernels make the trained values depend on the machine.
    needs_machine = not algorithm.synchronous or algorithm.needs_shared_memory or algorithm.releases_gil(setup.problem)
    cheap = case if needs_machine else _find_cheapest_case(case, setup)
    if tunes_batch and BATCH not in keys and "batch_size" in config.algorithm and _has_free_batch(case, setup):
        keys = [BATCH, *keys]
    question = pose_row_question(setup, make_matching_baseline(setup), case, cheap, _read_start_values(setup, keys))
    return TuningRow(case, cheap, setup, _drop_keys(distinctive, "algorithm", "hardware", WORKERS), question)


def _has_free_batch(case: Case, setup: Setup) -> bool:
    """Return whether no batch size was typed, and the run takes neither a native kernel's samples nor all at once."""
    is_typed = any(read_setting_key(word) in (BATCH, "problem.minibatch_size") for word in case.overrides)
    return not is_typed and setup.algorithm.batch_size > 0 and not setup.algorithm.releases_gil(setup.problem)


def _find_cheapest_case(case: Case, setup: Setup) -> Case:
    """Return the quickest case that trains to the same values; `case` itself if there is none, as on a real GPU."""
    hardware = setup.hardware
    on_real_gpus = case.is_real and hardware.has_gpus
    sets_values_on = any(word.startswith("hardware.values_on=") for word in case.overrides)
    if on_real_gpus or sets_values_on or hardware.known_settings.deaths or setup.data.moves_rows:
        return case
    machine_keys = ("hardware", "timed_as", "measured")
    portable = [word for word in case.overrides if not word.lstrip("+~").startswith(machine_keys)]
    if setup.timed_as is not None:  # `timed_as` affects the values only through the default batch size
        portable.append(f"problem.minibatch_size={setup.problem.minibatch_size}")
        setup = replace(setup, timed_as=None)
    cluster, fixed_costs = CHEAPEST
    for machine in ([cluster, fixed_costs], [cluster]):  # model parallelism needs per-operator costs, not fixed ones
        cheap = replace(case, overrides=(*portable, *machine), is_real=False).with_workers(setup.num_workers)
        try:
            other, _ = set_up_trial(cheap.config())
        except UserError:
            continue
        if describe_run(other, {}, None).pair_id == describe_run(setup, {}, None).pair_id:  # they train the same
            return cheap
    return case


def _read_start_values(setup: Setup, keys: Sequence[str]) -> Settings:
    """Return the starting value of each setting to tune, and skip settings that the run's algorithm lacks."""
    starts = []
    for key in keys:
        rule = "must name a setting of the algorithm: sweep others with commas"
        require(key.startswith("algorithm."), "--tune", rule, key)
        value: Any = setup.algorithm
        for name in key.split(".")[1:]:
            value = _get_setting(value, name)
        if value is not _MISSING:
            is_number = isinstance(value, int | float) and not isinstance(value, bool) and value > 0
            require(is_number, key, "must be a number above 0, from which --tune starts", value)
            starts.append((key, value))
    return tuple(starts)


_MISSING = object()


def _get_setting(owner: object, name: str) -> object:
    """Return a component's field, a dict's entry, or else an entry of its `options`; `_MISSING` if there is none."""
    settings = owner if isinstance(owner, dict) else getattr(owner, "__dict__", {})
    return settings.get(name, settings.get("options", {}).get(name, _MISSING))


def _drop_keys(overrides: Sequence[str], *keys: str) -> tuple[str, ...]:
    return tuple(override for override in overrides if override.partition("=")[0] not in keys)
