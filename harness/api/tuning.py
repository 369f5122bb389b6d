"""`twinclock.tune`. The tuning has a process of its own, as a run of `twinclock.run` has."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from harness.api.running import Objects, add_algorithm, in_own_process, with_objects
from harness.errors import UserError, require


def tune(
    *settings: str,
    tune: Sequence[str] = (),
    seeds: int = 5,
    jobs: int | None = None,
    model: Any = None,
    dataset: Any = None,
    loss: Callable | str | None = None,
    test_dataset: Any = None,
    collate_fn: Callable | None = None,
    config_dir: str | Path | None = None,
    quiet: bool = False,
    metrics: Mapping[str, Any] | None = None,
    test_collate_fn: Callable | None = None,
    recipe: bool = False,
    algorithm: Any = None,
) -> list[dict[str, Any]]:
    """Do what `twinclock tune` does with the same settings, and return the entries of its --json, best first.

    Args:
        settings: overrides, such as "algorithm=ddp,gossip", or "resume=last".
        tune: further settings to tune, such as "algorithm.period".
        seeds: the number of fresh seeds with which each winner is run.
        jobs: the number of processes for simulated trials; None for one per core.
        model, dataset, loss, test_dataset, collate_fn, test_collate_fn: as for `twinclock.run`.
        config_dir, quiet, metrics: as for `twinclock.run`.
        recipe: whether to write a problem option with a recipe, as --recipe does.
        algorithm: as for `twinclock.sweep`.

    Raises:
        UserError: for a setting or an object that cannot work.
    """
    rule = 'takes settings such as "seed=1"'
    for setting in settings:
        require(isinstance(setting, str) and setting[:1] != "-", "twinclock.tune", rule, setting)
    for name, count in (("seeds=", seeds), ("jobs=", 1 if jobs is None else jobs)):
        require(isinstance(count, int), name, "must be an integer", count)
    tuned_keys = [tune] if isinstance(tune, str) else tune
    flags = [f"--tune={key}" for key in tuned_keys]
    if seeds != 5:
        flags.append(f"--seeds={seeds}")
    if jobs is not None:
        flags.append(f"--jobs={jobs}")
    if recipe:
        if algorithm is not None:
            raise UserError("recipe=True measures a problem with all_reduce, for all algorithms: leave out algorithm=")
        rule = "must be files or wandb for a recipe of model= and dataset=, whose option names their saved copies"
        require(model is None or "tracking=none" not in settings, "tracking", rule, "none")
        flags.append("--recipe")
    objects = Objects(model, dataset, loss, test_dataset, collate_fn, test_collate_fn, metrics)._asdict()
    with TemporaryDirectory(prefix="twinclock-") as temporary:
        runs_dir = temporary if "tracking=none" in settings else None
        arguments = add_algorithm(with_objects(settings, objects, runs_dir), algorithm, config_dir, runs_dir)
        entries: list[dict[str, Any]] = in_own_process("tuning", [*arguments, *flags], quiet)["entries"]
    return entries
