"""Writes the problem option that has a recipe, and says how to use it. No existing file is changed."""

import json
import shlex
from itertools import count
from pathlib import Path
from typing import Any, cast

from omegaconf import DictConfig, OmegaConf

from harness.commands.tune.cases import set_up_trial
from harness.commands.tune.recipe_fit import UNTUNED_EPOCHS_FACTOR, Findings
from harness.commands.tune.recipe_schedule import SCHEDULE
from harness.environment.hidden import scrubbed
from harness.environment.whole_files import explain_unwritable, replace_text
from harness.problems.hints import get_hints
from harness.records.mixed_loss import describe_mixed_loss
from harness.runner.advice.tune_command import get_key, is_inside, is_kept_for_recipe
from harness.runner.checks.hints import list_optimizer_names
from harness.runner.checks.streams import lacks_length
from harness.runner.defaults.keys import OPTIMIZER
from harness.runner.defaults.recipe import get_recipe, read_optimizer_option
from harness.runner.setup import Setup
from harness.settings.folders import shown
from harness.settings.from_environment import mapped
from harness.settings.options import plain
from harness.settings.users_files import find_written_settings, list_merged_files, list_values
from harness.terminal.commands import typed

USUAL_FOLDER = Path("recipes")  # takes the place of --config-dir for a tuning that has none
_OPTION = "algorithm/optimizer"
# The written file holds these settings, so the command that uses it need not repeat them.
_IN_FILE = ("problem", "target.loss", OPTIMIZER, "algorithm.schedule.warmup_epochs")
_MEASURED = ("problem.minibatch_size", "problem.learning_rate", "problem.recipe")  # the file's results of the tuning
_OF_TUNING = ("budget", "runs_dir")  # the overrides that later runs should not repeat

Line = tuple[str, Any, str]  # a key, its value and its comment


def write_option(findings: Findings, folder: Path) -> Path:
    """Write a problem option with the recipe into a folder of options, and return its file.

    Raises:
        UserError: if the file cannot be written.
    """
    text = format_option(findings)
    name = findings.setup.choices["problem"].removesuffix(".yaml")
    for number in count(1):
        file = folder / "problem" / f"{name}_recipe{f'_{number}' if number > 1 else ''}.yaml"
        if not file.exists():
            break
        if file.is_file() and file.read_bytes() == text.encode():  # a resumed tuning has written it before
            return file
    with explain_unwritable(file):
        file.parent.mkdir(parents=True, exist_ok=True)
        replace_text(file, text)
    return file


def format_usage(findings: Findings, folder: Path, file: Path) -> str:
    """Return a command that runs the written option, with the tuning's settings that the file cannot hold."""
    option = file.relative_to(folder / "problem").with_suffix("").as_posix()
    words = [f"--config-dir={shown(folder)}", f"problem={option}", "algorithm=all_reduce"]
    setup = findings.setup
    of_presets = find_preset_settings(setup)
    measured = _override_presets(file, of_presets)  # the command types these, so that they win over the presets
    for override in setup.invocation.overrides:
        key = get_key(override)
        is_in_file = is_inside(key, _IN_FILE) and not override.startswith("~")
        is_set_by_preset = any(is_inside(name, (key,)) for name in of_presets)
        if is_in_file and (key == "problem" or not is_set_by_preset):
            continue
        is_kept = is_kept_for_recipe(override) or key == SCHEDULE  # a preset may choose another schedule
        if is_kept and not is_inside(key, (*_OF_TUNING, *measured)):
            words.append(override)
    words += [f"{key}={value}" for key, value in measured.items()]
    if lacks_length(setup):
        words.append("budget.until_target=true")
    return f"{typed('run')} {shlex.join(words)}"


def find_preset_settings(setup: Setup) -> set[str]:
    """Return the keys that a run's presets set. These win over the written option, unless they are typed."""
    presets = [merged for merged in list_merged_files(setup.invocation) if merged.is_preset]
    return find_written_settings(presets) - {"problem"}


def _override_presets(file: Path, of_presets: set[str]) -> dict[str, str]:
    """Return the measured settings of a written option that a preset would replace, with their values as typed."""
    measured = {}
    for key, value in list_values(plain(file), "problem"):
        if is_inside(key, _MEASURED) and any(is_inside(name, (key,)) for name in of_presets):
            measured[key] = json.dumps(value, separators=(",", ":"))
    return measured


def format_option(findings: Findings) -> str:
    """Return the text of the YAML file."""
    config = findings.best.winner.row.case.config()
    typed_values = _list_typed_values(findings.setup, config)
    setup, _ = set_up_trial(config)  # this writes the defaults that give way into `config`, such as an optimizer
    base = setup.choices["problem"]
    about = f"{base} with a recipe, which `twinclock tune --recipe` has measured for {setup.settings.target}"
    lines = [
        "# " + " ".join(f"{about} on hardware={setup.choices['hardware']}.".split()),
        "# Measure it again after you change the model, the data or the target.",
        f"defaults: [{json.dumps(_name_default(base), ensure_ascii=False)}, _self_]",
    ]
    line_by_key = {line[0]: line for line in [*typed_values, *_list_problem_values(findings, config)]}  # the last wins
    for line in line_by_key.values():
        lines.append(_format_line(line))
    lines.append("recipe:  # gives every algorithm its defaults, and the baseline its settings")
    lines.append("  _target_: twinclock.Recipe")
    for line in _list_recipe_values(findings, setup, config):
        lines.append(f"  {_format_line(line)}")
    return "\n".join(lines) + "\n"


def _name_default(option: str) -> str | dict[str, str]:
    """Return the entry of a defaults list that extends a problem option.

    Hydra takes the subfolder in a plain entry for a group, and would look there for the files that the option extends.
    """
    return {".@_here_": option} if "/" in option else option


def _list_typed_values(setup: Setup, config: DictConfig) -> list[Line]:
    """Return the problem's settings that the command line has changed. Interpolations stay as they were typed."""
    written = cast(dict[str, Any], OmegaConf.to_container(config.problem))
    lines: list[Line] = []
    for key in map(get_key, setup.invocation.overrides):
        group, _, rest = key.partition(".")
        name = rest.partition(".")[0]
        if group == "problem" and name in written and name != "recipe":
            lines.append((name, written[name], "as typed for the tuning"))
        if key == "target.loss":
            origin = "taken by the tuning" if setup.taken_from else "as typed for the tuning"
            lines.append(("target_loss", setup.settings.target.loss, origin))
    return lines


def _list_problem_values(findings: Findings, config: DictConfig) -> list[Line]:
    """Return the problem's own settings that the tuning has measured, or that would otherwise override the recipe."""
    setup = findings.setup
    optimizer_names = [name.lower() for name in list_optimizer_names(setup)]
    lines: list[Line] = [("minibatch_size", findings.best.global_batch, "samples per worker and step")]
    if any(describe_mixed_loss(setup.problem).values()):
        size = config.problem.get("mixed_loss_batch_size") or config.problem.minibatch_size
        lines.append(("mixed_loss_batch_size", size, "the loss is evaluated as in the tuning"))
    if findings.sample_rate is not None:
        lines.append(("learning_rate", findings.sample_rate, "the best rate of the native kernel"))

    hints = get_hints(setup.problem)
    outdated: dict[str, None] = {}  # the hints that the file sets to null
    if any(name.lower() in optimizer_names for name in hints.learning_rates or {}):
        outdated["learning_rates"] = None
    if hints.measured_on and not optimizer_names:
        outdated["measured_on"] = None
    if outdated:
        written = cast(dict[str, Any], OmegaConf.to_container(config.problem.training_hints))
        lines.append(("training_hints", written | outdated, "the measured rates replace the hints that are null"))
    return lines


def _list_recipe_values(findings: Findings, setup: Setup, config: DictConfig) -> list[Line]:
    """Return every setting of the recipe, since the extended problem may have a recipe of its own."""
    earlier = get_recipe(setup)
    if earlier and OPTIMIZER in setup.suited:  # the default optimizer has given way to that of the earlier recipe
        option = earlier.optimizer
    else:
        option = setup.invocation.choices.get(_OPTION, "sgd")
    defaults = cast(dict[str, Any], OmegaConf.to_container(read_optimizer_option(setup, option)))
    effective = cast(dict[str, Any], OmegaConf.to_container(config.algorithm.optimizer, resolve=True))
    inherited = (earlier.optimizer_settings if earlier else None) or {}  # Hydra merges these into the new settings
    changed = {}
    for name, value in effective.items():
        if name in inherited or name not in defaults or value != defaults[name]:
            changed[name] = value
    changed = mapped(changed, lambda _, value: scrubbed(value) if isinstance(value, str) else value)
    warmup_epochs = OmegaConf.select(config, "algorithm.schedule.warmup_epochs", default=0.0)
    return [
        ("optimizer", option, "an option of algorithm/optimizer"),
        ("optimizer_settings", changed or None, "the settings that differ from that option's"),
        ("warmup_epochs", warmup_epochs, "epochs of linear learning rate warmup"),
        ("batch_size", findings.best.global_batch, "the fastest batch on one worker"),
        ("learning_rate", findings.learning_rate, "the best rate for that batch"),
        ("epochs", findings.epochs, "the budget for that batch; it grows with the global batch"),
        ("critical_batch", float(f"{findings.law.batch:.3g}"), "the global batch that doubles the samples needed"),
        ("tuned_rates", [[batch, rate] for batch, rate in findings.rates.items()], "global batches and their rates"),
        ("exponent", findings.exponent, "the power by which the rate falls for smaller batches"),
        ("largest_batch", findings.largest_batch, "many workers share this global batch, the largest known to pay"),
        ("stale_share", findings.stale_share, "each of W asynchronous workers gets this / W of the rate"),
        ("highest_local_rate", findings.highest_local_rate, "the limit for workers that step on their own models"),
        ("untuned_epochs_factor", UNTUNED_EPOCHS_FACTOR, "the factor of the budget for other steps than all-reduce's"),
    ]


def _format_line(line: Line) -> str:
    key, value, comment = line
    return f"{key}: {json.dumps(value, ensure_ascii=False)}  # {comment}"  # JSON is YAML, and keeps a text a text
