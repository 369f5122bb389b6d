"""The identity of a run: its name, and the keys by which twins and baselines find each other."""

from collections.abc import Mapping
from typing import Any, cast

from algorithms.parts.combining.rules import find_combining
from hardware.real.machine import RealMachine
from hardware.real.torchrun import Torchrun
from harness.records.canonical import digest
from harness.records.manifest import RunInfo, new_run_id, pair_id, run_name
from harness.records.tracking import add_destination
from harness.runner.setup import Setup, describe_component
from harness.settings.changed import changed_settings
from harness.settings.class_defaults import describe_value, list_class_defaults
from harness.settings.from_environment import recorded_config
from harness.settings.varied import for_name


def describe_run(setup: Setup, config: dict[str, Any], group: str | None) -> RunInfo:
    """Return the identity of a run of `setup`, with a new id at every call.

    Args:
        config: the composed configuration, in plain types.
        group: the sweep that the run belongs to, or None.
    """
    algorithm = describe_component(setup.algorithm)  # its class and its settings, for `pair_id`
    algorithm_settings = cast(dict, algorithm[1])
    algorithm_settings.pop("queue_clients", None)  # it only decides the number of workers, and twins differ in it
    for key in ("all_reduce_gradients", "overlap_gradients"):  # they change no value
        algorithm_settings.pop(key, None)
    rule = find_combining(setup.algorithm)
    if not rule.is_mean:  # many rules have no settings, so only their classes tell them apart
        algorithm_settings["combining"] = describe_value(rule)
    kind = setup.hardware.kind
    choices = setup.choices
    seed = setup.settings.seed
    varied = setup.invocation.varied if group else {}
    algorithm_details, hardware_details, other_details = _name_details(setup, varied)
    num_hosts = count_hosts(setup)
    if num_hosts is not None and num_hosts > 1:
        hardware_details["hosts"] = num_hosts
    timed = [] if setup.timed_as is None else [f"timed_as={choices['timed_as']}"]
    details = algorithm_details, hardware_details, list(dict.fromkeys([*other_details, *timed]))
    recorded = recorded_config(_drop_inert_settings(add_destination(config), setup), setup.from_environment)
    return RunInfo(
        id=new_run_id(),
        name=run_name(kind, choices["algorithm"], choices["hardware"], setup.num_workers, seed, *details),
        kind=kind,
        clock_kind=setup.hardware.clock_kind,
        num_workers=setup.num_workers,
        seed=seed,
        pair_id=pair_id(algorithm, describe_problem(setup), describe_component(setup.data), setup.num_workers, seed),
        problem_id=identify_problem(setup),
        group=group,
        calibration=setup.calibration,
        tags=[choices["algorithm"], choices["hardware"], choices["problem"], *timed],
        config=recorded,
        varied=varied,
        suited=[key for key in setup.suited if key not in setup.inherited],
        defaults=describe_defaults(setup, recorded),
        num_hosts=num_hosts,
    )


def count_sockets(setup: Setup) -> int:
    """Return the number of sockets on which a run has workers."""
    machine = setup.machine
    if isinstance(machine, RealMachine):
        return machine.count_sockets()
    memory = getattr(machine, "memory", None)  # the simulator's model of sockets and caches, if it has one
    return memory.num_sockets(setup.num_workers) if memory else 1


def count_hosts(setup: Setup) -> int | None:
    """Return the number of hosts on which a launcher has started a checked run; None for other hardware."""
    if not isinstance(setup.hardware, Torchrun):
        return None
    return setup.hardware.count_hosts(setup.num_workers + setup.num_servers)


def _drop_inert_settings(config: dict[str, Any], setup: Setup) -> dict[str, Any]:
    """Return a configuration without the settings that must not tell runs of one problem apart, such as its hints."""
    config = dict(config)
    inert = ("training_hints", *setup.problem._inert_settings)
    for group in ("problem", "timed_as"):
        if config.get(group):
            config[group] = {key: value for key, value in config[group].items() if key not in inert}
    return config


def describe_defaults(setup: Setup, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the defaults in the classes of a run's components, by their dotted places, for `complete_settings`."""
    config = {**config.get("settings", {}), **config}  # a baseline has its budget and so on under `settings`
    places: dict[str, Any] = {}
    for group, stated in config.items():
        places |= list_class_defaults(get_component(setup, group), stated, group)
    return places


def get_component(setup: Setup, group: str) -> Any:
    """Return what a setup has made of a top-level key of its configuration; None for the tracking or an unknown key."""
    is_component = group in ("algorithm", "hardware", "problem", "timed_as", "data")
    return getattr(setup if is_component else setup.settings, group, None)


def identify_problem(setup: Setup, keeps_secrets: bool = False) -> str:
    """Return the key that runs share if they have the same problem, data, initial model and seed."""
    data = describe_component(setup.sequential_data, keeps_secrets)
    return digest([describe_problem(setup, keeps_secrets), setup.problem.data_version(), data, setup.settings.seed])


def is_same_problem(setup: Setup, problem_id: str | None) -> bool:
    """Return whether a stored run's `problem_id` is that of a setup. The id may still have been made with secrets."""
    return any(identify_problem(setup, keeps_secrets) == problem_id for keeps_secrets in (False, True))


def describe_problem(setup: Setup, keeps_secrets: bool = False) -> list[Any]:
    """Return the class and the settings of a run's problem, with its initial weights and its `timed_as`, for a hash."""
    large = [] if setup.timed_as is None else describe_component(setup.timed_as, keeps_secrets)
    return [*describe_component(setup.problem, keeps_secrets), *setup.settings.weights.version(), *large]


def _name_details(setup: Setup, varied: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any], list[str]]:
    """Return the settings that a run's name shows: the algorithm's, the hardware's, and others.

    The name shows the algorithm settings that differ from its YAML file and have an effect, and all settings that a
    sweep varies.
    """
    unusual = {key: value for key, value in find_changed_settings(setup).items() if key not in setup.preflight.unused}
    workers = {"hardware.num_workers": setup.num_workers}  # the name always has the number of workers
    algorithm, hardware, others = for_name({key: value for key, value in varied.items() if workers.get(key) != value})
    for name in unusual:  # a varied setting is left out if `unusual` has it, or a setting below it
        algorithm = {key: value for key, value in algorithm.items() if not f"{name}.".startswith(f"{key}.")}
    algorithm = recorded_config({"algorithm": unusual | algorithm}, setup.from_environment)["algorithm"]
    return algorithm, hardware, others


def find_changed_settings(setup: Setup) -> dict[str, Any]:
    """Return the algorithm's settings that differ from its YAML file, except defaults replaced to suit the run."""
    changes = changed_settings(setup.algorithm, setup.problem, setup.choices["algorithm"], setup.invocation.sources)
    return {key: value for key, value in changes.items() if f"algorithm.{key}" not in setup.suited}
