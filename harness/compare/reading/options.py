"""Names the option that a run has chosen for a component, such as `by_label` for `data`. Runs record only its class."""

from collections.abc import Mapping, Sequence
from functools import cache
from itertools import product
from typing import Any

lazy import yaml  # few comparisons need it

from harness.compare.reading.labels import format_label, in_brackets, shorten_setting, split_settings
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import ClassName, list_swept_settings
from harness.records.canonical import find_class_name
from harness.settings.folders import CONF


def spell_label(label: str, run: ComparedRun) -> str:
    """Return one of a run's labels for people: with units, and with options in place of the names of classes."""
    for setting, value in run.settings.items():
        if isinstance(value, ClassName):
            key = shorten_setting(setting)
            for opening, closing in product("(,", "),"):  # the characters that can surround a setting in a label
                recorded = f"{opening}{key}={value}{closing}"
                if recorded in label:
                    label = label.replace(recorded, f"{opening}{key}={name_option(setting, run)}{closing}")
    return format_label(label)


def name_option(setting: str, run: ComparedRun) -> str:
    """Return the option that a run has for a component, or the name of its class if no option is known."""
    return _find_typed_option(setting, run) or _find_built_in_option(setting, run) or str(run.settings[setting])


def name_optimizer(run: ComparedRun) -> str:
    """Return the option of a run's optimizer, or else the name of its class; "" if its algorithm has none."""
    optimizer = run.config.get("algorithm", {}).get("optimizer")
    if not isinstance(optimizer, dict):
        return ""
    setting = "algorithm.optimizer"
    return _find_typed_option(setting, run) or _find_built_in_option(setting, run) or find_class_name(optimizer)


def name_options(setting: str, runs: Sequence[ComparedRun]) -> list[Any]:
    """Return each run's value of a setting, with options in place of classes. Equal components get the same name."""
    values = [run.settings.get(setting) for run in runs]
    places_by_class: dict[str, list[int]] = {}
    for place, value in enumerate(values):
        if isinstance(value, ClassName):
            places_by_class.setdefault(value, []).append(place)
    taken: set[str] = set()
    for class_name, places in places_by_class.items():
        names = _name_components(setting, [runs[place] for place in places])
        if not taken.isdisjoint(names):  # an option's file was edited between the runs, so one name has two classes
            names = [str(class_name)] * len(places)
        taken.update(names)
        for place, name in zip(places, names, strict=True):
            values[place] = name
    return values


def _name_components(setting: str, runs: Sequence[ComparedRun]) -> list[str]:
    """Return each run's option, for runs whose components have one class, as the optimizers `adam` and `adamw` do."""
    # A component is identified by its settings. Equal ones get one name, preferably one that the user has typed.
    runs_by_component: dict[frozenset, list[ComparedRun]] = {}
    components = []
    for run in runs:
        component = frozenset((name, value) for name, value in run.settings.items() if name.startswith(f"{setting}."))
        components.append(component)
        runs_by_component.setdefault(component, []).append(run)
    names = {}
    for component, component_runs in runs_by_component.items():
        runs_with_typed_option = [run for run in component_runs if _find_typed_option(setting, run)]
        names[component] = name_option(setting, (runs_with_typed_option or component_runs)[0])
    return [names[component] for component in components]


def _find_typed_option(setting: str, run: ComparedRun) -> str:
    """Return a component's option as the user typed it, from the sweep's values or the run's name; "" if unknown."""
    option = list_swept_settings(run.manifest).get(setting)
    if isinstance(option, str):
        return option
    prefix = f"{setting.removeprefix('algorithm.')}="
    for text in split_settings(in_brackets(run.name, run.option)):
        if text.startswith(prefix):
            return text.removeprefix(prefix)
    return ""


def _find_built_in_option(setting: str, run: ComparedRun) -> str:
    """Return the name of the YAML file in `conf/` that has the component's class; "" unless exactly one fits."""
    component: Any = run.config
    for key in setting.split("."):
        component = component.get(key) or {}
    target = str(component.get("_target_"))
    options = _list_options(setting).get(target, {})
    if len(options) > 1:  # keep the options whose boolean settings all have the same values in the component
        options = {name: switches for name, switches in options.items() if switches.items() <= component.items()}
    return next(iter(options)) if len(options) == 1 else ""


@cache
def _list_options(setting: str) -> Mapping[str, Mapping[str, Mapping[str, bool]]]:
    """Return {class: {option: its boolean settings}} for the YAML files in `conf/` that may fill a setting."""
    files = list(CONF.glob(f"{setting.replace('.', '/')}/*.yaml"))
    if not files and setting.startswith("algorithm."):  # `algorithm.outer`, say, takes an option of another folder
        files = list(CONF.glob("algorithm/*/*.yaml"))
    options: dict[str, dict[str, dict[str, bool]]] = {}
    for file in files:
        content = yaml.safe_load(file.read_text(encoding="utf-8")) or {}
        switches = {key: value for key, value in content.items() if isinstance(value, bool)}
        options.setdefault(content.get("_target_", ""), {})[file.stem] = switches
    return options
