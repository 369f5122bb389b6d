"""The identity of a run: its name, and the keys by which twins and baselines find each other."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import MISSING, Field, fields, is_dataclass
from typing import Any, cast

from algorithms.parts.combining.rules import find_combining
from hardware.real.torchrun import Torchrun
from harness.records.canonical import digest, plain
from harness.records.manifest import RunInfo, new_run_id, pair_id, run_name
from harness.records.tracking import add_destination
from harness.runner.setup import Setup, describe_component
from harness.settings.build import class_path, setting_names
from harness.settings.changed import changed_settings
from harness.settings.from_environment import recorded_config
from harness.settings.varied import for_name
from twinclock_imports.users_modules import is_ours


def describe_run(setup: Setup, config: dict[str, Any], group: str | None) -> RunInfo:
    """Return the identity of a run of `setup`, with a new id at every call.

    Args:
        config: the composed configuration, in plain types.
        group: the sweep that the run belongs to, or None.
    """
    algorithm = describe_component(setup.algorithm)  # its class and its settings, for `pair_id`
    algorithm_settings = cast(dict, algorithm[1])
    algorithm_settings.pop("queue_clients", None)  # it only decides the number of workers, and twins differ in it
    for key in ("all_reduce_gradients", "overlap_gradients"):  # they change no value, and a preset has gained them
        algorithm_settings.pop(key, None)
    rule = find_combining(setup.algorithm)
    if not rule.is_mean:  # many rules have no settings, so only their classes tell them apart
        algorithm_settings["combining"] = _describe_value(rule)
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
        pair_id=pair_id(algorithm, _describe_problem(setup), describe_component(setup.data), setup.num_workers, seed),
        problem_id=identify_problem(setup),
        group=group,
        calibration=setup.calibration,
        tags=[choices["algorithm"], choices["hardware"], choices["problem"], *timed],
        config=recorded,
        varied=varied,
        suited=list(setup.suited),
        defaults=describe_defaults(setup, recorded),
        num_hosts=num_hosts,
    )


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
        is_component = group in ("algorithm", "hardware", "problem", "timed_as", "data")
        places |= _list_defaults(getattr(setup if is_component else setup.settings, group, None), stated, group)
    return places


def _list_defaults(component: Any, stated: Any, place: str) -> dict[str, Any]:
    """Return the defaults of a component and of its parts. `stated` is its part of the configuration."""
    if not is_dataclass(type(component)) or not isinstance(stated, Mapping):
        return {}
    places: dict[str, Any] = {}
    for name, field in zip(setting_names(type(component)), fields(component), strict=True):
        value = getattr(component, field.name)
        with suppress(TypeError):  # there is no default, or JSON cannot express it
            default = _describe_value(_find_default(field))
            is_default = name in stated or default == _describe_value(value)  # otherwise it was derived, or is random
            # A default that may be a secret is only recorded if the configuration states it anyway.
            if is_default and (default == stated.get(name) or not _may_be_secret(component, field, default)):
                places.setdefault(place, {})[name] = default
        places |= _list_defaults(value, stated.get(name), f"{place}.{name}")
    return places


def _may_be_secret(component: Any, field: Field, default: Any) -> bool:
    """Return whether a default may hold text from a user's class, such as a token from the environment or a file."""
    for base in type(component).__mro__:
        if is_ours(base.__module__) and is_dataclass(base) and field in fields(base):
            return False
    return not isinstance(default, int | float | None)


def _find_default(field: Field) -> Any:
    """Return a field's default; `MISSING` if it has none, or if versions without the field behaved differently."""
    if field.metadata.get("is_reading_option"):
        return field.metadata["default"]
    if not field.init or field.metadata.get("is_advisory") or field.metadata.get("earlier", MISSING) is not MISSING:
        return MISSING
    if not callable(field.default_factory):
        return field.default
    try:
        return field.default_factory()
    except Exception:  # a user's factory need not work where the setting is given
        return MISSING


def _describe_value(value: Any) -> Any:
    """Return a setting's value as a configuration states it."""
    if not is_dataclass(type(value)):
        return plain(value)
    settings = {"_target_": class_path(value)}
    for name, attribute in setting_names(type(value)).items():
        settings[name] = _describe_value(getattr(value, attribute))
    return settings


def identify_problem(setup: Setup) -> str:
    """Return the key that runs share if they have the same problem, data, initial model and seed."""
    data = describe_component(setup.data.at_hand())
    return digest([_describe_problem(setup), setup.problem.data_version(), data, setup.settings.seed])


def _describe_problem(setup: Setup) -> list[Any]:
    large = [] if setup.timed_as is None else describe_component(setup.timed_as)
    return [*describe_component(setup.problem), *setup.settings.weights.version(), *large]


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
