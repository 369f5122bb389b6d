"""Draws the settings of a run from conf/, as a user types them.

Options come from the YAML files, and the values of switches and choices from the annotations of their classes, so new
ones are drawn as soon as they exist. Numbers come from the tables here. Most draws fit together, and some are careless.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, replace

from harness.rules import hints_of
from tests.combinations.options import (
    INPUTS,
    Settings,
    find_class,
    is_simulated,
    list_options,
    list_values,
    read_option,
    shrink_problem,
)

CARELESS = 0.04  # the probability that a choice ignores what was chosen before
KERNELS = ("least_squares", "logistic_regression", "svm", "matrix_completion")
CHAINS = ("digits_mlp", "transformer", "table")  # every axis of a mesh but `context` can split these models
UNLABELLED = ("least_squares", "matrix_completion", "transformer")
WITH_USERS = ("custom", "matrix_completion", "table")
ASYNCHRONOUS_SERVERS = ("async_diloco", "elastic_averaging", "fedbuff", "parameter_server")
PROBLEMS_OF = {  # for algorithms that train only some problems
    "coordinate_descent": ("least_squares", "logistic_regression"),
    "dual_coordinate_descent": ("logistic_regression", "svm"),
}
LEFT_OUT = ("huggingface", "sized")  # these problems need downloads or measurements
LEFT_OUT += ("a9a", "cifar10", "fashion_mnist", "mnist", "mnist1d_published", "movielens", "rcv1", "shakespeare")
LEFT_OUT += ("word2vec",)  # each variant of its kernel would be compiled for one run
ALWAYS = {  # The defaults of these settings suit larger runs.
    "period": (1, 2, 3, 5),
    "num_clients": (4, 7),
    "participation": (0.5, 1.0),
    "local_epochs": (1, 2),
    "buffer_size": (1, 2, 3),
    "trials": (2, 4),
    "members": (2, 3, 4),
    "merge_every": (8, 50),
    "micro_batches": (2, 4),
    "period_s": (0.0001, 0.01),
    "share": (0.5,),
    "repeat_s": (0.002,),  # the traces in inputs/ end before that
}
SOMETIMES = {
    "accumulate": (2, 3),
    "max_grad_norm": (0.1, 1.0),
    "bucket_bytes": (256,),
    "shard_size": (1, 2),
    "prefetch": (1,),
    "growth": (1,),
    "all_reduce_epochs": (0.3,),
    "group_size": (2,),
    "delay": (0, 2),
    "num_servers": (2,),
    "staleness": (0, 1),
    "dropout": (0.3,),
    "proximal": (0.1,),
    "hot_coordinates": (3,),
    "warmup_epochs": (0.3,),
    "weight_decay": (0.05,),
    "generator": ("path_graph", "complete_graph"),
    "graphs": (3,),
}
TROUBLES = (
    "none",
    "restarts",  # a fault kills a rank, and the run restarts by itself
    "gives up",  # a fault ends the run, and the command that it prints continues it
    "stop",  # the run is told to save and stop, and the command that it prints continues it
    "back",  # the run finishes, and is resumed from its first checkpoint
)
DEATH = "death"  # this trouble is only for asynchronous servers: a worker dies, and the others finish without it


@dataclass(frozen=True)
class Dice:
    """Makes random choices by name. A new option or a new choice leaves all other choices as they were."""

    seed: str

    def roll(self, name: str) -> float:
        """Return a number between 0 and 1."""
        return int.from_bytes(hashlib.sha256(f"{self.seed} {name}".encode()).digest()[:6]) / 2**48

    def happens(self, name: str, probability: float) -> bool:
        """Return True with this probability."""
        return self.roll(f"whether {name}") < probability

    def shuffle[T](self, name: str, options: Iterable[T]) -> list[T]:
        """Return the options in a random order."""
        return sorted(options, key=lambda option: self.roll(f"{name} {option}"))

    def pick[T](self, name: str, options: Iterable[T]) -> T:
        """Return one of the options."""
        return self.shuffle(name, options)[0]

    def pick_fitting[T](self, name: str, options: Iterable[T], fitting: Iterable[T]) -> T:
        """Return one of the fitting options, or now and then any option."""
        return self.pick(name, options if self.happens(f"careless {name}", CARELESS) else fitting)


@dataclass(frozen=True)
class Draw:
    """The settings of a run, and the dice for what its twin varies."""

    settings: Settings
    dice: Dice

    def change(self, changes: Settings) -> Draw:
        """Return the draw with these settings. None deletes one.

        A new option replaces the settings of the old one, except for hardware, all of which has the drawn settings.
        """
        settings = dict(self.settings)
        for key, value in changes.items():
            if "." not in key and key != "hardware" and settings.get(key) != value:
                prefix = key.replace("/", ".") + "."
                settings = {k: v for k, v in settings.items() if not k.replace("/", ".").startswith(prefix)}
            settings[key] = value
            if key == "problem":
                settings |= shrink_problem(value)
            if key == "algorithm":
                settings |= _draw_fields(self.dice, "algorithm", value, "algorithm", 0.0)
        settings = {key: value for key, value in settings.items() if value is not None}
        return replace(self, settings=settings | _name_files(settings))

    @property
    def trouble(self) -> str:
        """What happens to the twin: one of `TROUBLES`, or `DEATH`."""
        settings = self.settings
        if _survives_death(settings) and self.dice.happens("death", 0.8):
            return DEATH
        balances = (settings.get("algorithm.balance"), settings.get("algorithm.inner.balance"))
        if settings.get("data.order") == "permuted" or "measured" in balances:  # these runs have no checkpoints
            return "none"
        return self.dice.pick("trouble", TROUBLES)


def draw_run(seed: int, number: int) -> Draw:
    """Return a draw. Algorithms take turns, so that as many draws as there are algorithms have each of them."""
    algorithms = Dice(str(seed)).shuffle("algorithm", list_options("algorithm"))
    turn, index = divmod(number, len(algorithms))
    algorithm = algorithms[index]
    dice = Dice(f"{seed} {turn} {algorithm}")
    settings: Settings = {"algorithm": algorithm}
    settings |= _draw_parts(dice, algorithm)
    settings |= _draw_problem(dice, settings)
    settings |= _draw_hardware(dice, settings)
    settings |= _draw_meshes(dice, settings)
    settings |= _draw_data(dice, settings)
    settings |= _draw_budget(dice, settings)
    settings |= _draw_absences(dice, settings)
    settings |= _name_files(settings)
    if dice.happens("large", 0.12):
        settings["weights.large_bytes"] = 1  # the model is built shard by shard
    if not is_simulated(settings["hardware"]):  # real workers would compile for a minute
        settings |= {f"{place}.fused": False for place in _mesh_places(settings)}
    settings["seed"] = dice.pick("seed", range(3))
    return Draw(settings, dice)


def list_drawn(group: str) -> list[str]:
    """Return the options of a group that train on every machine, without downloads."""
    options = list_options(group)
    if group == "problem":  # those of `timed_as` have fake tensors
        return [each for each in options if each not in (*LEFT_OUT, *list_options("timed_as"))]
    if group == "hardware":
        return [each for each in options if is_simulated(each) or find_class(group, each) is find_class(group, "cpu")]
    return options


def _draw_fields(dice: Dice, group: str, option: str, place: str, probability: float) -> Settings:
    """Return other values for some settings of an option, whose keys begin with `place`."""
    hints = hints_of(find_class(group, option))
    settings = {}
    for name, default in read_option(group, option).items():
        key = f"{place}.{name}"
        others = [each for each in SOMETIMES.get(name) or list_values(hints.get(name)) if each != default]
        if name in ALWAYS:
            settings[key] = dice.pick(key, ALWAYS[name])
        elif others and dice.happens(key, probability):
            settings[key] = dice.pick(key, others)
    return settings


def _draw_parts(dice: Dice, algorithm: str) -> Settings:
    """Draw the algorithm's settings, and its parts: inner step, optimizer, schedule, compression and so on."""
    own = read_option("algorithm", algorithm)
    settings = _draw_fields(dice, "algorithm", algorithm, "algorithm", min(0.2, 3 / len(own)))
    for part, default in own["defaults"].items():
        name, _, place = part.partition("@")
        group = f"algorithm/{name}"
        key = f"{group}@algorithm.{place}" if place else group
        option = dice.pick(key, list_drawn(group)) if dice.happens(key, 0.3 if place else 0.65) else default
        if option != default:
            settings[key] = option
        settings |= _draw_fields(dice, group, option, f"algorithm.{place or name}", 0.12)
    if "algorithm/optimizer" in settings:
        settings["algorithm.learning_rate"] = 0.01  # the default suits only the default optimizer
    if own.get("batch_size") == 1 and algorithm not in PROBLEMS_OF and dice.happens("batches", 0.4):
        settings["algorithm.batch_size"] = 4
    elif _splits_layers(settings | {"algorithm": algorithm}):  # each step is dear
        settings["algorithm.batch_size"] = dice.pick("batch", (8, 12))
    elif own.get("batch_size", 1) != 1 and dice.happens("batches", 0.4):
        settings["algorithm.batch_size"] = dice.pick("batch", (3, 5, 8))
    return settings


def _draw_problem(dice: Dice, settings: Settings) -> Settings:
    algorithm = settings["algorithm"]
    own = read_option("algorithm", algorithm)
    options = list_drawn("problem")
    fitting = PROBLEMS_OF.get(algorithm, options)
    if _splits_layers(settings) or "fragments" in own:
        fitting = CHAINS
    elif algorithm not in PROBLEMS_OF and settings.get("algorithm.batch_size", own.get("batch_size")) == 1:
        fitting = KERNELS
    if "balance" in own and "mesh" not in own:  # only a pipeline can split the nested model without a plan
        fitting = (*CHAINS, "custom")
    if settings.get("algorithm/partition") == "by_user":
        fitting = WITH_USERS
    problem = dice.pick_fitting("problem", options, fitting)
    drawn = {"problem": problem} | shrink_problem(problem)
    has_autocast = "algorithm.autocast" in settings
    if dice.happens("dtype", CARELESS if has_autocast else 0.4):
        drawn["problem.dtype"] = dice.pick_fitting("dtype", ("float64", "bfloat16"), _list_dtypes(problem))
    return drawn


def _list_dtypes(problem: str) -> list[str]:
    return [each for each in find_class("problem", problem).dtypes if each != "float32"]


def _draw_hardware(dice: Dice, settings: Settings) -> Settings:
    real = [each for each in list_drawn("hardware") if not is_simulated(each)]
    simulated = [each for each in list_drawn("hardware") if is_simulated(each)]
    algorithm = find_class("algorithm", settings["algorithm"])
    fitting = simulated
    if algorithm.needs_shared_memory:
        fitting = [each for each in simulated if "memory" in read_option("hardware", each)["defaults"]]
    if dice.happens("real", 0.15):
        hardware = dice.pick("hardware", real)
        workers = dice.pick("workers", (1, 2, 3) if dice.happens("any workers", 0.5) else (2,))
    else:
        hardware = dice.pick_fitting("hardware", simulated, fitting)
        workers = dice.pick("workers", (1, 2, 3, 4) if dice.happens("any workers", 0.5) else (2, 4))
    if settings.get("algorithm/inner", "none") != "none":
        settings["algorithm.inner.num_workers"] = 2
        workers = dice.pick_fitting("replicas", (workers,), (4,) if hardware in simulated else (2,))
    drawn = {"hardware": hardware, "hardware.num_workers": workers}
    if hardware in real and dice.happens("evaluate_on", 0.3) and algorithm.synchronous is True:
        drawn["evaluate_on"] = "workers"
    if dice.happens("stragglers", 0.3):
        most = 1 if algorithm.max_workers == 1 else workers
        rank = dice.pick("straggler", range(most))
        drawn["hardware.stragglers"] = f"{{{rank}:3.0}}"
    return drawn


def _splits_layers(settings: Settings) -> bool:
    """Return whether the algorithm may have pipeline stages or tensor parallelism."""
    own = read_option("algorithm", settings["algorithm"])
    return bool(_mesh_places(settings) or {"balance", "sequence_parallel"} & own.keys())


def _mesh_places(settings: Settings) -> list[str]:
    """Return the keys of the components that have a mesh."""
    components = {"algorithm": ("algorithm", settings["algorithm"])}
    components["algorithm.inner"] = ("algorithm/inner", settings.get("algorithm/inner", "none"))
    return [place for place, option in components.items() if "mesh" in read_option(*option)]


def _draw_meshes(dice: Dice, settings: Settings) -> Settings:
    """Give each factor of 2 in the number of workers to a random axis."""
    axes = ["data", "tensor", "pipeline", *(["context"] if settings["problem"] == "transformer" else [])]
    drawn: Settings = {}
    for place in _mesh_places(settings):
        workers = settings.get(f"{place}.num_workers", settings["hardware.num_workers"])
        for factor in (2, 4):
            axis = dice.pick(f"axis {factor}", axes)
            if workers % factor == 0 and axis != "data":
                drawn[f"{place}.mesh.{axis}"] = 2 * drawn.get(f"{place}.mesh.{axis}", 1)
    return drawn


def _draw_data(dice: Dice, settings: Settings) -> Settings:
    if not dice.happens("data", 0.45):
        return {}
    options = list_options("data")
    takes = find_class("algorithm", settings["algorithm"]).takes
    is_native = takes == "rows" and "algorithm.batch_size" not in settings
    fitting = [each for each in options if is_native or not each.endswith("_per_node")]
    if settings["problem"] in UNLABELLED:
        fitting = [each for each in fitting if each not in ("by_label", "dirichlet")]
    if settings["problem"] not in WITH_USERS:
        fitting.remove("by_user")
    elif dice.happens("users", 0.4):
        fitting = ["by_user"]
    data = dice.pick_fitting("data", options, ["partitioned"] if takes == "own" else fitting)
    return {"data": data} | _draw_fields(dice, "data", data, "data", 0.25)


def _draw_budget(dice: Dice, settings: Settings) -> Settings:
    if settings["problem"] == "transformer" and dice.happens("tokens", 0.3):
        return {"budget.tokens": 140}
    if _splits_layers(settings):  # each step is dear
        return dice.pick("few steps", ({"budget.steps": 3}, {"budget.epochs": 0.55}))
    if dice.happens("steps", 0.3):
        return {"budget.steps": dice.pick("steps", (1, 4, 6))}
    budget: Settings = {"budget.epochs": dice.pick("epochs", (0.6, 1, 1.3))}
    if dice.happens("early end", 0.12):
        budget |= {"budget.until_target": True, "target.loss": dice.pick("target", (0.3, 0.68, 2.29))}
    elif dice.happens("seconds", 0.1):
        budget["budget.seconds"] = dice.pick("seconds", (0.001, 0.01))
    return budget


def _draw_absences(dice: Dice, settings: Settings) -> Settings:
    """Let workers leave and return in some draws. Algorithms that choose their own samples refuse that."""
    takes = find_class("algorithm", settings["algorithm"]).takes
    if not dice.happens("absences", CARELESS if takes == "own" else 0.15):
        return {}
    group = "faults/availability"
    option = dice.pick(group, list_options(group))
    return {group: option} | _draw_fields(dice, group, option, "faults.availability", 0.0)


def _name_files(settings: Settings) -> Settings:
    """Return the paths of the graph and the traces that the options read, for this number of workers."""
    is_sequential = find_class("algorithm", settings["algorithm"]).max_workers == 1
    num_workers = 1 if is_sequential else settings["hardware.num_workers"]
    paths = {}
    if settings.get("algorithm/mixing") == "edge_file":
        num_replicas = num_workers // settings.get("algorithm.inner.num_workers", 1)
        paths["algorithm.mixing.path"] = INPUTS / f"edges-{max(2, num_replicas)}.txt"
    if settings.get("algorithm/availability") == "trace":
        paths["algorithm.availability.path"] = INPUTS / f"trace-{min(ALWAYS['num_clients'])}.csv"
    if settings.get("faults/availability") == "trace":
        paths["faults.availability.path"] = INPUTS / f"trace-{num_workers}.csv"
    return paths


def _survives_death(settings: Settings) -> bool:
    """Return whether a run has asynchronous servers, and nothing that rules out `hardware.deaths`."""
    if settings["algorithm"] not in ASYNCHRONOUS_SERVERS or settings.get("algorithm.consistency") == "synchronous":
        return False
    obstacles = {"algorithm/inner", "faults/availability", "budget.until_target", "budget.seconds"} & settings.keys()
    return is_simulated(settings["hardware"]) and settings["hardware.num_workers"] > 1 and not obstacles
