"""One run, as a comparison sees it: its settings, its labels, its summary and its evaluations."""

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from harness.compare.reading.labels import in_brackets, labelled, split_settings
from harness.compare.reading.settings import VERSIONS, WORKERS, belongs_to_problem, list_settings
from harness.errors import UserError
from harness.records.baselines import Reference
from harness.records.canonical import digest, find_class_name
from harness.records.metrics import compare_at_target
from harness.records.record import Record, StoredRun
from harness.records.time_scale import scale_rows, scale_times
from harness.target import BLEW_UP, Target, in_order
from harness.terminal.caveats import is_disturbed

ROLES = METHOD, CONDITION, REPETITION = "method", "condition", "repetition"  # `roles.py` explains them
CHANGES = "changes"  # the setting that tells what was changed when a run was resumed


@dataclass(frozen=True)
class ComparedRun(StoredRun):
    """A run in a comparison, with the labels, the target and the baseline that it has among the other runs.

    Args:
        varied: by column, the settings in which runs of the same name differ, such as {"hardware": "latency_s=0.001"};
            `read_runs` finds them.
        is_retargeted: whether `manifest` and `summary` use a different target than the run's files.
        baseline: the run that the speedups of `summary` are against, once `baselines.shared` has found it.
        own_baseline: the baseline that the run had when it ended, once `baselines.shared` has found it.
        time_scale: the timing that counts in a table, divided by the recorded one; see `ranking/timings.py`.
        roles: one of `ROLES` for each setting that varies among the runs that were read together.
        stored: for a baseline that the run in `directory` holds, its entry in `baselines.json`.
        target_reason: for a run without a target, why its table has put one into `summary`, or why it has not.
        has_searched_target: whether its search for a learning rate has taken its target.
    """

    varied: Mapping[str, str] = field(default_factory=dict)
    is_retargeted: bool = False
    baseline: ComparedRun | None = field(default=None, repr=False, compare=False)
    own_baseline: ComparedRun | None = field(default=None, repr=False, compare=False)
    time_scale: float = field(default=1.0, kw_only=True)
    roles: Mapping[str, str] = field(default_factory=dict, kw_only=True, repr=False)
    stored: Reference | None = field(default=None, kw_only=True, repr=False, compare=False)
    target_reason: str = field(default="", kw_only=True, repr=False)
    has_searched_target: bool = field(default=False, kw_only=True, repr=False)

    @cached_property
    def rows(self) -> list[dict[str, Any]]:
        """The rows of `history.jsonl`, read at first use. A `stored` baseline has its probes among them."""
        if self.stored:
            return list(self.stored.rows)
        return scale_rows(Record(self.directory).rows(), self.time_scale)

    @cached_property
    def evaluations(self) -> list[Mapping[str, Any]]:
        """The rows together with the probes, which are the extra evaluations that located the target."""
        probes = [] if self.stored else Record(self.directory).probes()
        return in_order(self.rows, scale_rows(probes, self.time_scale))

    @property
    def has_curve(self) -> bool:
        """Whether the run's evaluations can be read, and have the metric of its target."""
        with suppress(UserError):
            return any(self.target.metric in row for row in self.evaluations)
        return False

    @property
    def is_usable_as_baseline(self) -> bool:
        """Whether the run finished and has the numbers that speedups need, as a comparison with itself shows."""
        try:
            return self.status == "finished" and "speedup/throughput" in compare_at_target(self.summary, self.summary)
        except ArithmeticError, LookupError, TypeError:
            return False

    def scale_times(self, time_scale: float, prefix: str = "") -> ComparedRun:
        """Return the run with its times at this `time_scale`. In the summary, only keys with `prefix` are scaled."""
        if math.isclose(time_scale, self.time_scale):
            return self
        entries = {key: value for key, value in self.summary.items() if key.startswith(prefix)}
        summary = {**self.summary, **scale_times(entries, time_scale / self.time_scale)}
        return replace(self, summary=summary, time_scale=time_scale)

    def changed(self, **changes: Any) -> ComparedRun:
        """Return a copy of the run with some fields replaced, keeping the history rows that were already read."""
        copy = replace(self, **changes)
        cached_names = ["rows", "evaluations"] if "manifest" in changes else ["rows", "evaluations", "settings"]
        for name in cached_names:
            if name in vars(self):  # `cached_property` has stored its value there
                vars(copy)[name] = vars(self)[name]
        return copy

    @cached_property
    def settings(self) -> Mapping[str, Any]:
        """All that decides the run's results apart from its seed, by dotted name, beginning with its three parts."""
        # "suited" lists the settings whose defaults were replaced to suit the run, and `list_settings` hides these.
        # Those of the algorithm are taken off the list, since equal commands may have got other values for them.
        hidden = [name for name in self.manifest.get("suited", ()) if not name.startswith("algorithm.")]
        values: dict[str, Any] = {"problem": self.problem_option, "algorithm": self.option, "hardware": self.machine}
        values[WORKERS] = self.num_workers
        values |= list_settings({**self.manifest, "suited": hidden})
        values[CHANGES] = "; ".join(sorted(self.manifest.get("changes", ())))
        return values

    @cached_property
    def problem_variant(self) -> dict[str, Any]:
        """The settings of the problem that vary within a table, such as the seed of generated data."""
        values = {}
        for name, role in self.roles.items():
            shares_table = role != CONDITION  # each value of a condition has a table of its own
            if shares_table and belongs_to_problem(name) and name not in self.manifest.get(VERSIONS, {}):
                values[name] = self.settings.get(name)
        return values

    @cached_property
    def repetition(self) -> Any:
        """The key by which runs are paired: the seed, in a tuple with the problem's own seeds if these vary."""
        seeds = [str(value) for name, value in self.problem_variant.items() if self.roles[name] == REPETITION]
        return (self.seed, *seeds) if seeds else self.seed

    @cached_property
    def target(self) -> Target:
        """The target of the summary; its `level` is None if there is none."""
        return Target.of(self.summary)

    @property
    def has_chosen_target(self) -> bool:
        """Whether the run had no target, and is measured against the one that its table has chosen."""
        return bool(self.target_reason) and self.target.level is not None

    @property
    def has_new_target(self) -> bool:
        """Whether the run is measured against a target that its own command lacks."""
        return self.is_retargeted or self.has_chosen_target

    @property
    def has_lost_target(self) -> bool:
        """Whether the run met its target and did not hold it. It then has no time to the target."""
        return "target/lost" in self.summary

    @property
    def has_blown_up(self) -> bool:
        """Whether the run's loss ended far above the initial one, or is not finite. Such a run has no speedup."""
        return self.status == "diverged" or BLEW_UP in self.summary

    @property
    def id(self) -> str:
        """The run's unique id."""
        return self.manifest["id"]

    @property
    def config(self) -> Mapping[str, Any]:
        """The run's composed configuration."""
        return self.manifest["config"]

    @property
    def option(self) -> str:
        """The name of the run's algorithm without its settings, such as `hogwild`."""
        return self.manifest["tags"][0]

    @property
    def machine(self) -> str:
        """The name of the run's hardware without its settings, such as `sim_ethernet`."""
        return self.manifest["tags"][1]

    @property
    def problem_option(self) -> str:
        """The name of the run's problem without its settings, such as `digits_mlp`."""
        return self.manifest["tags"][2]

    @property
    def options(self) -> dict[str, str]:
        """The names of algorithm, hardware and problem without their settings, under the keys that W&B has."""
        return {"option.algorithm": self.option, "option.hardware": self.machine, "option.problem": self.problem_option}

    @property
    def name(self) -> str:
        """The run's name, such as `sim-hogwild-numa2-w4-s0`."""
        return self.manifest["name"]

    @property
    def kind(self) -> str:
        """The kind of run: "real" or "simulated"."""
        return self.manifest["kind"]

    @property
    def clock(self) -> str:
        """The kind of clock that measured the run's seconds: "wall" or "virtual"."""
        return self.manifest["clock"]

    @property
    def status(self) -> str:
        """The status: "finished" or "diverged"."""
        return self.summary["run/status"]

    @property
    def is_script(self) -> bool:
        """Whether this is a run of a user's own script, which has steps but no epochs."""
        return "script" in self.config

    @property
    def is_disturbed(self) -> bool:
        """Whether other programs took so much of the run's cores that its times are wrong."""
        return is_disturbed(self.summary)

    @property
    def has_disturbed_baseline(self) -> bool:
        """Whether the run's speedups are against a disturbed run."""
        return is_disturbed(self.summary, "speedup/baseline_disturbed_frac")

    @property
    def seed(self) -> int:
        """The seed of the initial model and the order of samples."""
        return self.manifest["seed"]

    @property
    def num_workers(self) -> int:
        """The number of workers that train."""
        return self.manifest["num_workers"]

    @property
    def pair_id(self) -> str:
        """A hash that a simulated run shares with its real twin."""
        return self.manifest["pair_id"]

    @cached_property
    def settings_id(self) -> str:
        """A hash of what was trained. Unlike `pair_id`, it is equal across versions if the runs were read together.

        It is `pair_id` itself where the settings do not tell what was trained: for scripts, baselines, loaded weights
        and runs whose settings have changed.
        """
        config = self.config
        loads_weights = config.get("weights", {}).get("load")
        is_baseline = "settings" in config  # only a baseline's config has its budget and so on under this key
        if self.is_script or is_baseline or loads_weights or self.manifest.get("changes"):
            return self.pair_id
        parts: list[Any] = [self.option, self.problem_option, self.num_workers, self.seed]
        for group in ("algorithm", "problem", "timed_as", "data"):
            component = config.get(group) or {}
            parts.append(component | {"_target_": find_class_name(component)})
        return digest(parts)

    @property
    def problem_id(self) -> str:
        """A hash of problem, data, order of samples and seed."""
        return self.manifest["problem_id"]

    @cached_property
    def algorithm(self) -> str:
        """The algorithm with its non-default settings, such as `hogwild(locking=atomic)`."""
        shown = []
        for setting in split_settings(in_brackets(self.name, self.option)):
            if self.roles.get(f"algorithm.{setting.partition('=')[0]}") != REPETITION:
                shown.append(setting)
        shown.append(self.varied.get("algorithm", ""))
        if self.manifest.get("changes"):  # a resume has changed settings, and the manifest has only the last ones
            shown.append("changed")
        return labelled(self.option, *shown)

    @property
    def hardware(self) -> str:
        """The hardware with the settings that vary among the runs read, such as `sim_ethernet(latency_s=0.001)`."""
        return labelled(self.machine, self.varied.get("hardware", ""))

    @property
    def problem(self) -> str:
        """The problem with the settings that vary among the runs read, such as `digits_mlp(target.loss=0.5)`."""
        label = labelled(self.problem_option, self.varied.get("problem", ""))
        large = self.timed_as
        return f"{label} timed as {large}" if large else label

    @property
    def timed_as(self) -> str:
        """The large model by which the run is timed; "" if the run is timed by its own model."""
        return self.summary.get("timed_as/problem", "")
