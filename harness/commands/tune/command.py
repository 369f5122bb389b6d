"""Runs a tuning: executes its trials, prints its answer, and writes its files."""

import shlex
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from harness.commands.slurm.calls import JobLost
from harness.commands.tune import lines, pool
from harness.commands.tune.answer import Entry, TunedRows
from harness.commands.tune.cases import Case, TuningRow, rows_of
from harness.commands.tune.changed_files import check_files
from harness.commands.tune.cluster import SlurmCluster
from harness.commands.tune.ending import print_ending
from harness.commands.tune.folder import begin, read_arguments
from harness.commands.tune.forecast import Forecast
from harness.commands.tune.journal import Journal
from harness.commands.tune.last_problem import forget_last_problem
from harness.commands.tune.recipe_option import USUAL_FOLDER
from harness.commands.tune.recipe_rows import add_recipe_settings, check_recipe_rows
from harness.commands.tune.recipe_schedule import WITHOUT_SCHEDULE, list_scheduled_rows, replace_schedule
from harness.commands.tune.recipes import write_recipes
from harness.commands.tune.scaling import ScalingRows, scalings
from harness.commands.tune.stored_rows import ResumedRows, list_default_problems
from harness.commands.tune.study import grouped, study
from harness.commands.tune.targets import take_targets
from harness.commands.unneeded_devices import hide_devices_from_runs, needs_devices
from harness.commands.workspaces import end_with_workspace, update_runs
from harness.environment.limits import count_usable_cores
from harness.environment.whole_files import explain_unwritable, replace_text
from harness.errors import UserError
from harness.hidden_devices import keeps_devices
from harness.records.canonical import to_json
from harness.records.migrations.tunings import TUNES_BATCH
from harness.records.own_steps import share_steps
from harness.records.record import Record
from harness.records.tracking import WandB
from harness.runner.evaluation.measurements import warn_about_measurements
from harness.runner.rates.tuned_baseline import remember_baseline
from harness.runner.resume.lock import lock_folder
from harness.runner.twin.measuring import add_own_steps
from harness.settings.arguments import of_hydra
from harness.settings.composing import composed, quoted
from harness.settings.folders import shown
from harness.terminal.calls import choose_wording
from harness.terminal.commands import select_slurm_overrides, typed
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress
from harness.tuning.trials import RATE, Result, Search, Trial, driven, together
lazy from harness.commands.tune.page import figures, page, write_figures  # plotly takes a second
lazy from harness.compare.reports.upload import as_key
lazy from harness.records.tracking.wandb_runs import upload_comparison  # wandb takes 0.5 s to import

RESULTS = "results.json"
REPORT = "report.html"

Answered = tuple[TunedRows, list[ScalingRows]]  # the ranking of one problem and clock, and how its algorithms scale


def tune(given: Namespace, arguments: Sequence[str], folder: Path | None) -> tuple[list[Entry], bool]:
    """Run a new tuning, or resume the tuning in `folder`. `given` is the parsed form of the command line `arguments`.

    Returns:
        the entries of --json, and whether every combination has a result.

    Raises:
        UserError: for a mistake in the settings, or if --recipe can write no recipe. The results are written first.
    """
    console = Terminal()
    settings = [setting for setting in given.settings if not of_hydra(setting)]
    hide_devices_from_runs(list(map(quoted, settings)), partial(composed, config_dir=given.config_dir))
    keys = _list_tuned_keys(given.tune)
    cluster = SlurmCluster.chosen_by(list(filter(of_hydra, given.settings)))
    with ExitStack() as stack:
        stack.callback(forget_last_problem)
        keeps_files = "tracking=none" not in settings
        hidden = []  # overrides that the printed commands leave out
        if not keeps_files:  # the nodes of a cluster do not see this host's temporary files
            temporary = TemporaryDirectory(prefix="twinclock-", dir=Path.cwd() if cluster else None)
            hidden.append(f"runs_dir={stack.enter_context(temporary)}")
        # Make the rows, on a compute node if they depend on its hardware.
        is_for_recipe = given.recipe and (folder is None or "--recipe" in read_arguments(folder)["arguments"])
        restore = ResumedRows(folder).restore if folder else None
        tunes_batch = read_arguments(folder)[TUNES_BATCH] if folder else not given.recipe  # a recipe lists its batches
        list_rows = partial(
            rows_of, keys=keys, config_dir=given.config_dir, hidden=hidden, restore=restore, tunes_batch=tunes_batch
        )
        make_rows = partial(_make_rows, settings, list_rows, is_for_recipe)
        on_node = cluster.choose_caller([*settings, *hidden], given.config_dir) if cluster else None
        if on_node:
            rows, refused, was_scheduled = on_node(lambda: _drop_data(*make_rows()))
            rows[-1].case.config()  # sets Hydra's current configuration, as making the rows here would have done
        else:
            rows, refused, was_scheduled = make_rows()
        options_folder = (given.config_dir or USUAL_FOLDER).absolute()
        if given.recipe:
            check_recipe_rows(rows, options_folder / "problem")
        cluster_notes = cluster.list_notes(rows) if cluster else []
        for note in [*refused, *cluster_notes]:
            console.say(f"note: {note}")
        runs_dir = Path(rows[0].setup.settings.runs_dir)
        folder = folder or begin(runs_dir, arguments, list_default_problems(rows), tunes_batch)
        stack.enter_context(lock_folder(folder, "tuning"))
        stack.enter_context(share_steps(folder))
        try:
            # A job on a node makes the rows again, since that is how it learns which files they read.
            messages = on_node(lambda: _prepare(make_rows()[0], folder)) if on_node else _prepare(rows, folder)
            for line in messages:
                console.say(line)
            answers = _run_study(rows, given, folder, Progress(console), cluster)
        except KeyboardInterrupt, JobLost:
            if keeps_files:
                resume = f"resume={shown(folder)}"
                command = choose_wording(f"{typed('tune')} {shlex.quote(resume)}", "tune", [resume])
                console.say(f"to continue: {command}")
            raise
        entries = [contest.entry(row) for contest, _ in answers for row in contest.rows]
        kept_folder = folder if keeps_files else None
        contests = [contest for contest, _ in answers]
        print_ending(console, contests, kept_folder)
        _write_results(answers, entries, kept_folder, given, console)
        if given.recipe:
            if was_scheduled:
                console.say(f"\nnote: {WITHOUT_SCHEDULE}")
            write_recipes(console, contests, options_folder)
    return entries, not refused and all(entry["time_to_target_s"] is not None for entry in entries)


def _list_tuned_keys(flags: Sequence[str]) -> list[str]:
    """Return the full keys that the flags --tune list, each once. The learning rate is left out: it is always tuned."""
    keys = []
    for flag in flags:
        for key in flag.split(","):
            keys.append(key if "." in key else f"algorithm.{key}")
    return [key for key in dict.fromkeys(keys) if key != RATE]


def _make_rows(
    settings: Sequence[str],
    list_rows: Callable[[Sequence[str]], tuple[list[TuningRow], list[str]]],
    is_for_recipe: bool,
) -> tuple[list[TuningRow], list[str], bool]:
    """Return the rows, the notes on what was left out, and whether --recipe has replaced a learning rate schedule."""

    def make_rows(overrides: Sequence[str]) -> list[TuningRow]:
        return list_rows(overrides)[0]

    if is_for_recipe:  # any other tuning keeps its rows
        settings = add_recipe_settings(settings, make_rows)
    rows, refused = list_rows(settings)
    scheduled = list_scheduled_rows(rows) if is_for_recipe else []
    if scheduled:
        rows, refused = list_rows(replace_schedule(settings, scheduled[0], make_rows))
    return rows, refused, bool(scheduled)


def _drop_data(rows: Sequence[TuningRow], *others: Any) -> tuple:
    """Return the result of `_make_rows` without the loaded data, which may be too large or impossible to pickle."""
    return [replace(row, setup=replace(row.setup, problem=row.setup.problem.without_data())) for row in rows], *others


def _prepare(rows: Sequence[TuningRow], folder: Path) -> list[str]:
    """Check the tuning's files, and let twins time their steps while the cores are idle. Return lines to print."""
    messages = [f"note: {note}" for note in check_files(rows, folder)]
    for row in rows:
        compared = replace(row.setup, settings=replace(row.setup.settings, baseline="tuned"))
        setup = add_own_steps(compared, Progress(Terminal()))
        if warning := warn_about_measurements(setup, setup.calibration):
            messages.append(f"warning: {warning}")
    return list(dict.fromkeys(messages))


def _run_study(
    rows: Sequence[TuningRow], options: Namespace, folder: Path, progress: Progress, cluster: SlurmCluster | None
) -> list[Answered]:
    """Run all trials of a tuning, add the speedups to the records, and store each tuned baseline for later runs."""
    forecast = Forecast()
    journal = Journal(folder)
    slurm_overrides = select_slurm_overrides(options.settings)

    def search(rows: Sequence[TuningRow]) -> Search[list[Answered]]:
        winners = yield from study(rows, options.seeds, folder / "runs", progress.say, forecast, journal)
        contests = [TunedRows(group, slurm_overrides) for group in grouped(winners, lambda winner: winner.row.contest)]
        fits = yield from together([scalings(contest) for contest in contests])
        return list(zip(contests, fits, strict=True))

    on_gpu = any(needs_devices(row.case.config()) for row in rows if not row.case.is_real)
    of_launcher, num_jobs = pool.read_hydra_settings(list(filter(of_hydra, options.settings)))
    # A trial on the GPU may need all its memory, so such trials run one after the other.
    num_processes = 1 if cluster or on_gpu else options.jobs or num_jobs or count_usable_cores()
    with (
        pool.processes(num_processes) as local_pool,
        progress.phase("tuning", None, "expected trials", "") as update,
    ):

        def show_progress() -> None:
            progress.expect(forecast.total)
            update(forecast.done)

        simulated_pool = pool.launcher(of_launcher, folder / "jobs") if of_launcher else local_pool
        pools: list[pool.Pool] = [simulated_pool, pool.here]  # for simulated trials, and for real ones
        if cluster:
            most_gpus = int(on_gpu or keeps_devices()), None  # in the same order; None takes the launcher's GPUs
            pools = [partial(cluster.run_trials, folder / "jobs", most) for most in most_gpus]
        run = partial(_run_trials, journal=journal, pools=pools, forecast=forecast, show_progress=show_progress)
        rows = driven(take_targets(rows, progress.say, journal, options.recipe), run)
        answers = driven(search(rows), run)
        show_progress()  # a resumed tuning may have run no trial
    for contest, _ in answers:
        contest.amend_records()
        if contest.baseline is not None:
            first = contest.baseline.winner.runs[next(iter(contest.baseline.summaries))]
            remember_baseline(contest.baseline.winner.row.setup, Record(Path(first.record)))
    return answers


def _run_trials(
    trials: list[Trial],
    journal: Journal,
    pools: Sequence[pool.Pool],
    forecast: Forecast,
    show_progress: Callable[[], None],
) -> list[Result]:
    """Run the trials that the journal lacks: simulated ones in the first pool, and real ones by seed in the second."""
    missing = [trial for trial in dict.fromkeys(trials) if journal.get(trial) is None]
    forecast.ask(trials)
    for trial in set(trials) - set(missing):
        forecast.end(trial)
    real = [trial for trial in missing if isinstance(trial.case, Case) and trial.case.is_real]
    simulated = [trial for trial in missing if trial not in real]
    simulated.sort(key=lambda trial: -trial.stop_epochs)  # the longest first
    real.sort(key=lambda trial: trial.seed)
    for run, batch in zip(pools, (simulated, real), strict=True):
        if not batch:
            continue
        originals = {journal.keep_definition(trial): trial for trial in batch}  # by the trial that is run instead
        for trial, result in run(list(originals)):
            journal.add(originals[trial], result)
            forecast.end(originals[trial])
            show_progress()
    return [result for result in map(journal.get, trials) if result is not None]


def _write_results(
    answers: Sequence[Answered], entries: list[Entry], folder: Path | None, options: Namespace, console: Terminal
) -> None:
    """Write the JSON, the report and the figures, and upload them to W&B. `folder` is None if no files are kept."""
    _save(options.json, to_json(entries, indent=1) + "\n")
    html = page(answers, folder) if folder or options.html else ""
    _save(options.html, html)
    if folder is not None:
        fits = []
        for _, scaled in answers:
            fits += [_describe_scaling(scaling) for scaling in scaled if scaling.fit]
        _save(folder / RESULTS, to_json({"entries": entries, "scaling": fits}, indent=1) + "\n")
        _save(folder / REPORT, html)
        console.say(f"report      {shown(folder / REPORT)}")
    if options.figures:
        with explain_unwritable(options.figures):
            write_figures(answers, options.figures)
        console.say(f"figures     {shown(options.figures)}")
    tracking = answers[0][0].setup.tracking  # that of the first contest
    if isinstance(tracking, WandB) and tracking.mode != "disabled":
        try:
            place = _upload(tracking, answers, options.settings)
            if tracking.mode == "online":  # an offline tuning ends with the commands of a sweep
                console.say(f"W&B         {place}")
        except (UserError, ImportError) as error:
            console.say(f"note: {error}")
        if folder is not None:
            winners = [path.parent for path in sorted(folder.glob("runs/*/summary.json"))]
            console.say("\n".join([*update_runs(winners), *end_with_workspace(folder)]))


def _describe_scaling(scaling: ScalingRows) -> dict[str, Any]:
    assert scaling.fit is not None
    algorithm, hardware, *varied = scaling.series
    series = {"algorithm": algorithm, "hardware": hardware, "varied": varied}
    return series | {"critical_batch": asdict(scaling.fit), "predictions": scaling.predictions}


def _upload(tracking: WandB, answers: Sequence[Answered], settings: Sequence[str]) -> str:
    """Make one run on W&B with the figures as panels, and the numbers of each row as columns."""
    drawn = dict[str, Any]()
    summary = dict[str, Any]()
    for contest, fits in answers:
        problem = as_key(lines.title(contest))
        drawn |= {f"{problem}/{name}": figure for name, figure in figures(contest, fits).items()}
        for row in contest.rows:
            numbers = {key: value for key, value in contest.entry(row).items() if isinstance(value, int | float)}
            summary |= {f"{problem}/{as_key(str(row.winner.row))}/{key}": value for key, value in numbers.items()}
        for scaling in fits:
            if scaling.fit and scaling.fit.holds:
                for key, value in asdict(scaling.fit).items():
                    summary[f"{problem}/{as_key(lines.name_of(scaling, fits))}/critical_batch/{key}"] = value
    return upload_comparison(tracking, "tuning", {"settings": list(settings)}, summary, drawn)


def _save(path: Path | None, text: str) -> None:
    if path is not None:
        with explain_unwritable(path):
            replace_text(path, text)
