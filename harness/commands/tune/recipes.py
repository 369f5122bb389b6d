"""Ends a tuning with the recipes of its problems."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from harness.commands.tune.answer import TunedRows
from harness.commands.tune.lines import describe_critical_batch, title
from harness.commands.tune.recipe_fit import Findings, fit_recipe
from harness.commands.tune.recipe_option import find_preset_settings, format_usage, write_option
from harness.commands.tune.recipe_rows import FACTOR, format_batches, format_command
from harness.errors import UserError
from harness.runner.defaults.keys import BATCH, EPOCHS, RATE
from harness.settings.folders import shown
from harness.terminal.console import Terminal
from harness.terminal.summary import show_lines


def write_recipes(console: Terminal, contests: Sequence[TunedRows], folder: Path) -> None:
    """Write a recipe for each contest into a folder of options, and print how to use it.

    Raises:
        UserError: if a contest gives no recipe, once the others have theirs.
    """
    refusals = []
    for contest in contests:
        try:
            findings = fit_recipe(contest)
        except UserError as error:
            refusals.append(f"no recipe is written for {title(contest)}, since {error}")
            continue
        file = write_option(findings, folder)
        show_lines(console, f"recipe for {title(contest)}", _describe_recipe(findings, folder, file))
    if refusals:
        raise UserError("\n".join(refusals))


def _describe_recipe(findings: Findings, folder: Path, file: Path) -> Iterator[tuple[str, str]]:
    """Yield pairs of a label and a sentence."""
    yield "sequential", f"batch_size={findings.best.global_batch} learning_rate={findings.learning_rate:g}"
    law = findings.law
    yield "scaling", f"{describe_critical_batch(law)}; the measured steps are up to {law.error:.0%} off that law"
    rates = ", ".join(f"{rate:g} at {batch}" for batch, rate in findings.rates.items())
    yield "rates", f"by global batch: {rates}"
    yield "limit", _describe_limit(findings)
    fixed = sorted(find_preset_settings(findings.setup) & {BATCH, RATE, EPOCHS})
    if fixed:
        yield "preset", f"your preset goes before the recipe: to follow the recipe, remove {', '.join(fixed)} from it"
    yield "file", shown(file)
    yield "use it", format_usage(findings, folder, file)


def _describe_limit(findings: Findings) -> str:
    """Return why the global batch stays below the tuned ones, or how to measure a larger one that pays; else ""."""
    largest = max(findings.rates)
    if findings.largest_batch < largest:
        return f"many workers share a global batch of {findings.largest_batch}, since a larger one hardly saves steps"
    if largest >= findings.law.batch or FACTOR * largest > findings.setup.problem.num_samples:
        return ""
    batches = format_batches([largest // FACTOR or 1, largest, FACTOR * largest])
    limit = f"the recipe limits the global batch to {largest}, and a larger one would still save steps"
    return f"{limit}; for many workers, measure it with {format_command(findings.best.winner.row, [batches])}"
