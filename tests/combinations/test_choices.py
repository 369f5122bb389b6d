"""Runs every value of every choice of every algorithm once, on a tiny problem and with the default baseline.

The values come from the types of the settings, so a new one joins by itself. Values of different choices share a run
unless their `NEEDS` contradict each other. If a value is refused or has no effect, add what it needs there.
"""

import functools
import operator
import re
import shlex
from pathlib import Path
from typing import Any, NamedTuple, get_args

import pytest

from algorithms.parts.float8.recipes import RECIPES
from harness.rules import hints_of
from harness.settings.folders import CONF
from harness.settings.options import plain
from tests.combinations.options import (
    OWN,
    Settings,
    find_class,
    format_overrides,
    list_options,
    list_values,
    read_option,
    shrink_problem,
)
from tests.combinations.runs import Run, run_in_this_process


def choose_problem(problem: str, **changes: Any) -> Settings:
    """Return the settings of a tiny problem."""
    changed = {f"problem.{name}": value for name, value in changes.items()}
    return {"problem": problem} | shrink_problem(problem) | changed


def choose_axis(axis: str) -> Settings:
    """Return the settings of a mesh in which both workers lie along one axis."""
    return {f"algorithm.mesh.{name}": 2 if name == axis else 1 for name in ("tensor", "pipeline", "context", "expert")}


WORDS = {  # The type of these settings is `bool | str`, which does not list the words.
    "checkpointing": ("selective", "attention"),
    "float8": tuple(RECIPES),
    "fused": ("partial",),
    "sequence_parallel": ("auto",),
}
PARTS = {  # The choices of a part run with this algorithm. Those of inner steps are the ones of fsdp and parallel_3d.
    "compression": "all_reduce",
    "mixing": "stochastic_gradient_push",
    "optimizer": "all_reduce",
    "schedule": "all_reduce",
}
USUAL = {
    "hardware": "sim_ethernet",
    "hardware.num_workers": 2,
    "budget.steps": 2,
    "budget.observations": 1,
    "tracking": "files",
}
LAYERS = choose_problem("digits_mlp", hidden_sizes="[16,16]")  # float8 needs multiples of 16
TRANSFORMER = choose_problem("transformer", layers=1)
EXPERTS = choose_problem("custom", model=f"{{_target_:{OWN}.build_with_experts}}")
# Each dtype has kernels of its own, and tests/support/compile_kernels.py compiles those of float64 for all algorithms.
KERNEL = choose_problem("logistic_regression", dtype="float64") | {"budget.steps": 200}
# The values that get this need a kernel of their own, which compiles more quickly for real threads.
REAL = KERNEL | {"hardware": "cpu"}
MERGES = {"algorithm.merge_every": 8}
ROUNDED = REAL | {"algorithm.sharing": "shared", "algorithm.locking": "none"}
TRIALS = {"algorithm.space.batch_size": "null", "budget.steps": 12}
CLIENTS = {"algorithm.num_clients": 4, "algorithm.local_epochs": 1}
NEEDS: dict[str, Settings] = {  # The keys are an algorithm, a choice, a value, or a choice of one algorithm.
    "fedbuff": CLIENTS | {"algorithm.buffer_size": 2},
    "federated": CLIENTS | {"algorithm.participation": 0.5},
    "pipeline": {"algorithm.micro_batches": 2},
    "attention_kernel": TRANSFORMER | {"hardware": "sim_dgx"},
    "autocast": LAYERS,
    "balance": LAYERS,
    "checkpointing": TRANSFORMER,
    "consistency=backup_workers": {"hardware.stragglers": "{1:3.0}", "budget.steps": 6},
    "consistency=bounded_staleness": {"algorithm.staleness": 0, "budget.steps": 6},
    "context_attention": TRANSFORMER | choose_axis("context"),
    "evaluate": {"algorithm.period": 2, "budget.steps": 3},
    "expert_dispatch": EXPERTS | choose_axis("expert"),
    "float8": LAYERS,
    "fused": TRANSFORMER | {"hardware": "sim_dgx"},
    "layout": KERNEL,
    "locking": KERNEL,
    "merge": KERNEL | MERGES | {"algorithm.sharing": "replica_per_worker"},
    "mixing.weighting": {"hardware.num_workers": 3},
    "precision": KERNEL,
    "precision=bfloat16": ROUNDED,
    "precision=int8": ROUNDED,
    "reduce_dtype=bfloat16": {"algorithm.param_dtype": "float32"},  # by default both dtypes are equal
    "reduce_dtype=float16": {"algorithm.param_dtype": "float64"},
    "reduce_dtype=float32": {"algorithm.param_dtype": "bfloat16"},
    "reduce_dtype=float64": {"algorithm.param_dtype": "float16"},
    "schedule.decay_shape": {"budget.steps": 10},
    "sequence_parallel": TRANSFORMER | choose_axis("tensor"),
    "sharing": KERNEL,
    "sharing=hot_replica": REAL | MERGES | {"algorithm.hot_coordinates": 3},
    "sharing=replica_per_node": MERGES,
    "sharing=replica_per_worker": MERGES,
    "strategy=asha": TRIALS | {"algorithm.reduction": 2},
    "strategy=grid": TRIALS | {"algorithm.grid_points": 2},
    "strategy=random": TRIALS | {"algorithm.trials": 2},
    "strategy=successive_halving": TRIALS | {"algorithm.trials": 4, "algorithm.reduction": 2},
    "tensor_overlap": TRANSFORMER | choose_axis("tensor"),
    "tensor_overlap=all": {"algorithm.sequence_parallel": True},
    "parallel_3d balance": choose_axis("pipeline"),
}
QUANTIZED = ("precision=bfloat16", "precision=int8")
MOVED = ("layout=scattered", "layout=by_heat", "layout=padded")
REPLICATED = ("sharing=replica_per_worker", "sharing=replica_per_node", "sharing=hot_replica")
REFUSED = {  # These algorithms inherit values that they refuse, and the refusal says why.
    "coordinate_descent": (*QUANTIZED, *MOVED, *REPLICATED, "merge=delta_sum", "merge=average", "merge=ring"),
    "dual_coordinate_descent": (*QUANTIZED, *MOVED, "merge=average"),
    "sgld": (*QUANTIZED, "merge=average"),
    "svrg": MOVED,
}


class Choice(NamedTuple):
    """One value of a setting.

    Args:
        options: the algorithm, and the option of its part if the setting is a part's.
        name: the setting's key without `algorithm.`.
    """

    options: Settings
    name: str
    value: Any

    def __str__(self) -> str:
        return f"{self.name}={self.value}"

    @property
    def settings(self) -> Settings:
        """The settings that choose the value, and let it take effect."""
        algorithm = self.options["algorithm"]
        settings = dict(self.options)
        for key in (algorithm, self.name, str(self), f"{algorithm} {self.name}"):
            settings |= NEEDS.get(key, {})
        return settings | {f"algorithm.{self.name}": self.value}

    @property
    def is_refused(self) -> bool:
        """Whether the algorithm is known to refuse the value."""
        return str(self) in REFUSED.get(self.options["algorithm"], ())


def list_classes(group: str) -> list[str]:
    """Return one option for each class of a group. Presets only give a class other defaults."""
    options = {}
    for option in list_options(group):
        if "_target_" in plain(CONF / group / f"{option}.yaml"):
            options.setdefault(find_class(group, option), option)
    return list(options.values())


def list_words(group: str, option: str) -> list[tuple[str, Any]]:
    """Return the name and the value for every value of an option's choices. Switches are left to the random draws."""
    pairs = []
    hints = hints_of(find_class(group, option))
    for name in read_option(group, option):
        hint = hints.get(name)
        values = WORDS[name] if {bool, str} <= set(get_args(hint)) else list_values(hint)
        pairs += [(name, value) for value in values if not isinstance(value, bool)]
    return pairs


def list_choices() -> list[Choice]:
    """Return the choices of all algorithms, and those of their parts."""
    choices = []
    for algorithm in list_classes("algorithm"):
        for name, value in list_words("algorithm", algorithm):
            choices.append(Choice({"algorithm": algorithm}, name, value))
    for part, algorithm in PARTS.items():
        group = f"algorithm/{part}"
        # All graphs inherit their only choice, which makes a difference if workers have unequal degrees.
        for option in ["star"] if part == "mixing" else list_classes(group):
            for name, value in list_words(group, option):
                choices.append(Choice({"algorithm": algorithm, group: option}, f"{part}.{name}", value))
    return choices


def join_settings(choices: list[Choice]) -> Settings:
    """Return the settings that all these choices need."""
    return functools.reduce(operator.or_, [choice.settings for choice in choices])


def pack_choices(choices: list[Choice]) -> list[list[Choice]]:
    """Put each choice into the first run whose settings do not contradict its own. The most demanding ones go first."""
    runs: list[list[Choice]] = []
    for choice in sorted(choices, key=lambda choice: (choice.options["algorithm"], -len(choice.settings))):
        for run in runs:
            taken = join_settings(run)
            if all(taken.get(key, value) == value for key, value in choice.settings.items()):
                run.append(choice)
                break
        else:
            runs.append([choice])
    return runs


def name_case(choices: list[Choice]) -> str:
    """Return the id of a case: its options and its values."""
    options = functools.reduce(operator.or_, [choice.options for choice in choices])
    return "-".join([*options.values(), *map(str, choices)])


def run_choices(choices: list[Choice], directory: Path) -> Run:
    """Run these choices together, and print what a failure should show."""
    settings = join_settings(choices)
    if "problem" not in settings:
        settings |= LAYERS
    if find_class("algorithm", settings["algorithm"]).needs_shared_memory:
        settings.setdefault("hardware", "sim_numa2")
    overrides = format_overrides(USUAL | settings)
    print(f"twinclock run {shlex.join(overrides)}")
    run = run_in_this_process(overrides, directory)
    print(run.output)
    return run


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the folder of all runs, so that they share equal sequential baselines."""
    return tmp_path_factory.mktemp("choices")


CHOICES = list_choices()


@pytest.mark.parametrize(
    "choices", pack_choices([choice for choice in CHOICES if not choice.is_refused]), ids=name_case
)
def test_values_run_with_the_default_baseline(choices: list[Choice], directory: Path) -> None:
    run = run_choices(choices, directory)
    assert run.has_finished
    for choice in choices:
        assert functools.reduce(operator.getitem, choice.name.split("."), run.config["algorithm"]) == choice.value
    assert "no effect" not in run.output
    assert not run.baseline_limits  # a run goes on without a baseline that has failed
    assert {"speedup/throughput", "speedup/self"} <= run.summary.keys()


@pytest.mark.parametrize("choices", [[choice] for choice in CHOICES if choice.is_refused], ids=name_case)
def test_a_value_that_does_not_suit_its_algorithm_is_refused(choices: list[Choice], directory: Path) -> None:
    run = run_choices(choices, directory)
    (choice,) = choices
    assert run.folder is None
    refused = re.match(r"algorithm\.(\w+) must ", run.error)
    assert refused and refused[1] in (choice.name, "sharing")  # a merge needs replicas
