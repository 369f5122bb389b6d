"""The cases in which real runs are compared with their predictions."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from hydra._internal.core_plugins.basic_sweeper import BasicSweeper
from hydra.core.override_parser.overrides_parser import OverridesParser

from harness.errors import require
from harness.settings.composing import quoted

# these algorithms resemble the calibration's own loops
CALIBRATED = ("sgd", "all_reduce", "ddp", "fsdp", "pipeline", "model_parallel")


@dataclass(frozen=True)
class SuiteCase:
    """The settings of a run, without the hardware.

    Args:
        algorithm, problem: the names of the two options.
        epochs: its budget, for which a real run takes a few tenths of a second.
        settings: further settings, as key=value; if a key occurs twice, the last value counts.
    """

    algorithm: str
    epochs: float = 10
    problem: str = "digits_mlp"
    settings: tuple[str, ...] = ()

    @property
    def is_calibrated(self) -> bool:
        """Whether the calibration measures steps like this case's, though on models of other sizes."""
        if self.algorithm == "hogwild":
            return self.problem == ROWS
        has_small_model = self.problem in ("digits_mlp", ROWS) and WIDE not in self.settings
        return self.algorithm in CALIBRATED and has_small_model

    @property
    def detail(self) -> str:
        """The problem, and the settings that change a run's time."""
        return " ".join([self.problem, *(setting.split(".", 1)[-1] for setting in self.settings if setting != SPEEDUP)])

    def overrides(self) -> list[str]:
        """Return the case's arguments for `twinclock run`."""
        basic = f"algorithm={self.algorithm}", f"problem={self.problem}", f"budget.epochs={self.epochs}"
        return [*basic, "baseline=none", "budget.observations=10", *self.settings]


@dataclass(frozen=True)
class Suite:
    """A set of cases, each of which is run for real several times.

    Args:
        least_runs, most_runs: bounds on the number of real runs of each case.
        limit_s: the time limit of the whole command; `least_runs` runs are done even if they take longer.
    """

    cases: Sequence[SuiteCase]
    least_runs: int
    most_runs: int
    limit_s: float

    def changed(self, settings: Sequence[str]) -> Suite:
        """Return the suite with a user's settings, each of which may have several values, as in a sweep.

        Raises:
            UserError: for a setting that the suite has to set itself.
        """
        overrides = OverridesParser.create().parse_overrides(list(map(quoted, settings)))
        (jobs,) = BasicSweeper.split_arguments(overrides, max_batch_size=None)  # every combination, in one batch
        cases: list[SuiteCase] = []
        for job in jobs:
            cases += self._choose_cases(job)
        return replace(self, cases=list(dict.fromkeys(cases)))

    def _choose_cases(self, settings: Sequence[str]) -> list[SuiteCase]:
        """Return the cases for one value of each setting. `algorithm` chooses among them, and the rest change them."""
        pairs = [setting.partition("=") for setting in settings]
        values = {key: value for key, _, value in pairs}
        rule = "must be gpus, or be left out for the CPUs"
        require("hardware" not in values, "hardware", rule, values.get("hardware"))
        for key in ("tracking", "runs_dir"):
            require(key not in values, key, "is chosen by this command: leave it out", values.get(key))
        cases = self.cases
        others = [setting for setting in settings if setting.partition("=")[0] not in ("algorithm", "problem")]
        if name := values.get("algorithm"):
            in_suite = [case for case in cases if case.algorithm == name]
            in_full_suite = [case for case in EVERY_ALGORITHM if case.algorithm == name]
            cases = in_suite or in_full_suite or [SuiteCase(name)]
        with_settings = [replace(case, settings=(*case.settings, *others)) for case in cases]
        return [replace(case, problem=values.get("problem", case.problem)) for case in with_settings]


ROWS = "logistic_regression"  # the problem for the algorithms that do not run on digits_mlp here
WIDE = "problem.hidden_sizes=[512,512]"
SPEEDUP = "baseline=auto"  # a case with this setting also gets a baseline, and so a speedup
_EPOCHS = {  # each algorithm's budget on digits_mlp
    **dict.fromkeys(("ddp", "local_sgd", "diloco", "zero1_plain", "parallel_3d", "gossip", "choco_sgd", "ad_psgd"), 10),
    **dict.fromkeys(("streaming_diloco", "async_diloco"), 10),
    **dict.fromkeys(("stochastic_gradient_push", "ensemble", "hyperparameter_search"), 10),
    **dict.fromkeys(("parameter_server", "elastic_averaging", "federated", "fedbuff"), 5),
    **dict.fromkeys(("zero1", "pipedream", "tensor_parallel"), 5),
    **{"fsdp_plain": 3, "model_parallel": 3, "fsdp": 2, "pipeline": 1},
}
EVERY_ALGORITHM = [
    SuiteCase("all_reduce", settings=(SPEEDUP,)),
    *(SuiteCase(name, epochs) for name, epochs in _EPOCHS.items()),
    SuiteCase("hogwild", epochs=5, problem=ROWS, settings=(SPEEDUP,)),
    *(SuiteCase(name, epochs=5, problem=ROWS) for name in ("sgd", "svrg", "coordinate_descent")),
    SuiteCase("sgld", epochs=2, problem=ROWS),
    SuiteCase("dual_coordinate_descent", epochs=5, problem=ROWS, settings=("problem.l2=1e-4",)),
]
OTHER_SIZES = [
    SuiteCase("all_reduce", epochs=5, settings=("hardware.num_workers=1",)),
    SuiteCase("hogwild", epochs=1, settings=("algorithm.batch_size=1",)),
    *(SuiteCase(name, epochs=3, settings=(WIDE,)) for name in ("all_reduce", "local_sgd", "gossip")),
    *(SuiteCase(name, epochs=1, settings=(WIDE,)) for name in ("fsdp", "parameter_server")),
    SuiteCase("all_reduce", epochs=5, problem="cnn"),
    SuiteCase("all_reduce", epochs=0.5, problem="transformer"),
]
_QUICK_EPOCHS = {"all_reduce": 5, "ddp": 5, "local_sgd": 5, "gossip": 5, "ad_psgd": 5, "parameter_server": 3, "fsdp": 1}
_QUICK_CASES = [*(SuiteCase(name, epochs) for name, epochs in _QUICK_EPOCHS.items()), SuiteCase("pipeline", epochs=0.5)]
SUITES = {
    "quick": Suite(_QUICK_CASES, least_runs=3, most_runs=10, limit_s=180.0),
    "full": Suite(EVERY_ALGORITHM + OTHER_SIZES, least_runs=10, most_runs=40, limit_s=1200.0),
}
