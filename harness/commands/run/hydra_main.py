"""The command line around Hydra, which prints errors as one sentence. It imports nothing heavy."""

import os
import re
import select
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial

from hydra._internal.utils import get_args_parser
from omegaconf import DictConfig

from hardware.real.world.world import SRUN, World, find_world, joined_world
from harness.commands.run.agent import from_agent
from harness.commands.run.callbacks import Report
from harness.commands.run.completion import asks_for_completion, complete
from harness.commands.run.early_workers import start_workers_early
from harness.commands.run.help_page import asks_for_help, help_page
from harness.commands.run.resume import continued
from harness.commands.sweeps.sweeper_settings import check_sweeper_settings
from harness.environment.ending import end_quickly, leave
from harness.environment.importing import import_without_collecting
from harness.environment.interrupts import handle_interrupts, remember_interrupts
from harness.environment.user_signals import as_sigterm
from harness.errors import REMEDIES, UserError, unwritable
from harness.records.secret_values import hide_arguments
from harness.runner.resume.unused_folder import delete_run_folder
from harness.settings.arguments import is_override, is_sweep, without_settings_of_swept
from harness.settings.composing import quoted
from harness.settings.invocation import Invocation
from harness.settings.mistakes import MISTAKES, say, sentence
from harness.settings.outside_hydra import composed_as_typed
from harness.settings.secret_settings import require_secrets
lazy from hardware.real.world.leader import dismiss  # imports torch, which --help must not wait for
lazy from hardware.real.world.world_store import store_of  # imports torch, unlike --help
lazy from harness.commands.run.following import following  # imports torch, unlike --help
lazy from harness.commands.run.start import start  # imports torch, which --help must not wait for


def command_line(main: Callable[[], None]) -> None:
    """Run Hydra's `main`; a user's mistake ends in one sentence and exit status 1, an interrupt in 130.

    If a launcher such as torchrun has started several ranks, rank 0 runs `main` and the other ranks run its job and
    exit with its status. With HYDRA_FULL_ERROR=1 in the environment every error is raised with its traceback.
    """
    handle_interrupts()
    end_quickly()
    world = _find_own_world(sys.argv[1:])
    with as_sigterm():
        if world is None:
            status = _run_hydra(main)
        else:
            os.environ.setdefault("TORCH_CPP_LOG_LEVEL", "ERROR")  # our own message says which connection was lost
            status = _run_leader(world, main) if world.rank == 0 else _run_follower(world)
    if status == 130 or world is not None:
        leave(status, at_once=world is not None)  # exits without waiting for threads, or for ranks that are gone
    sys.exit(status)


def _find_own_world(arguments: Sequence[str]) -> World | None:
    """Return the group of ranks that this process joins, or None. A task of srun joins only with hardware=torchrun."""
    world = find_world(os.environ)
    here = os.getcwd()
    if world is None or world.launcher != SRUN:
        return joined_world(os.environ, arguments)
    # A sweep may submit jobs to Slurm if it names submitit, or if it resumes an earlier sweep, which may have.
    may_submit = any(re.match("hydra/launcher=submitit|resume=(?!auto$)", argument) for argument in arguments)
    if world.size == 1 and is_sweep(arguments) and may_submit:
        return None  # the sweep is typed in an interactive job, and submitit starts the ranks of its jobs
    if is_sweep(arguments) or asks_for_help(arguments):
        return joined_world(os.environ, arguments)
    # A preset or a resumed run may choose the hardware, so compose the run and name its hardware in the arguments.
    with suppress(*MISTAKES):  # the run reports these mistakes later
        arguments = continued(list(map(quoted, arguments)), says=False)
        if (config := composed_as_typed(arguments)) is not None:
            arguments = [*arguments, f"hardware={config.hardware._target_}".lower()]
    os.chdir(here)  # `continued` expands resume=, and changes to the working directory of that run
    return joined_world(os.environ, arguments)


def _run_leader(world: World, main: Callable[[], None]) -> int:
    """Run `main` on rank 0, and send its exit status to the other ranks."""
    status = 1
    sweep_flags = {"-m", "--multirun"}.intersection(sys.argv)
    try:
        if sweep_flags:
            starts = f"{world.launcher} starts the ranks of a single one: start it once for each job"
            say(f"{sweep_flags.pop()} runs several jobs, and {starts}")
        else:
            status = _run_hydra(partial(_open_store_and_run, world, main))
    finally:
        dismiss(world, status)
    return status


def _open_store_and_run(world: World, main: Callable[[], None]) -> None:
    """Open the store, then run `main`, so that the other ranks keep waiting however long rank 0 prepares."""
    if world.hosts_store and world.size > 1:
        import_without_collecting("hardware.real.world.world_store")
        store_of(world)
    main()


def _run_follower(world: World) -> int:
    try:
        with suppress(*MISTAKES):  # rank 0 reports these mistakes
            arguments = list(map(quoted, from_agent(sys.argv[1:])))
            sys.argv[1:] = continued(arguments, says=False)  # expands resume=, and changes to that run's directory
            require_secrets(sys.argv[1:])
        import_without_collecting("harness.commands.run.following")
        return following(world, sys.argv[1:])
    except KeyboardInterrupt:  # Ctrl-C came before this rank had set its signal handlers
        return 130


def _run_hydra(main: Callable[[], None]) -> int:  # noqa: C901 - one independent case for each kind of error
    """Run Hydra's `main` and return the exit status."""
    wants_traceback = "HYDRA_FULL_ERROR" in os.environ
    os.environ["HYDRA_FULL_ERROR"] = "1"  # makes Hydra raise the exception instead of printing it
    Report.hands_on = wants_traceback
    try:
        if asks_for_help(sys.argv[1:]):
            print(help_page(sys.argv[1:]))
        elif asks_for_completion(sys.argv[1:]):
            complete(main)
        else:
            sys.argv[1:] = for_hydra(from_agent(sys.argv[1:]))
            main()
        sys.stdout.flush()
        return int(Report.failed > 0)
    except KeyboardInterrupt as interrupt:
        print(f"interrupted {str(interrupt) or 'before the run began: nothing is kept'}", file=sys.stderr)
        return 130
    except MISTAKES as error:
        if wants_traceback:
            raise
        message = sentence(error)
    except BrokenPipeError:
        if wants_traceback or not _has_no_reader(sys.stdout.fileno()):
            raise
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Python flushes stdout once more at exit
        return 141  # the shell's status for SIGPIPE, as after `| head`
    except OSError as error:
        if wants_traceback or not (error.filename or error.errno in REMEDIES):
            raise
        message = unwritable(error.filename or "the folder of the run", error)
    except ValueError as error:
        if wants_traceback or Invocation.current().config is not None or not _is_from_hydra(error):
            raise
        reason = " ".join(str(error).split())
        message = f"Hydra refuses the command line or a YAML file ({reason}): see --help for the key=value settings"
    say(message)
    return 1


def _is_from_hydra(error: ValueError) -> bool:
    """Return whether Hydra's own code has raised an error, as it does for some mistakes in flags and overrides."""
    *_, (frame, _) = traceback.walk_tb(error.__traceback__)  # the innermost frame
    return frame.f_globals.get("__name__", "").startswith("hydra.")


def for_hydra(arguments: Sequence[str]) -> list[str]:
    """Return the arguments with the flags first, since Hydra's parser needs all overrides next to each other.

    Raises:
        UserError: if there is a flag that Hydra does not know, a sweeper has wrong settings, or a secret is missing.
    """
    _, unparsed = get_args_parser().parse_known_args(arguments)
    unknown = [word for word in unparsed if word.startswith("-")]
    if unknown:
        raise UserError(f"{unknown[0]} is not a flag: write settings as key=value, such as budget.epochs=2")
    arguments = hide_arguments(map(quoted, arguments))
    if is_sweep(arguments):
        check_sweeper_settings(arguments)
    Report.arguments = continued(arguments)  # with resume=, the arguments of the earlier command
    require_secrets(Report.arguments)
    arguments = without_settings_of_swept(Report.arguments) if is_sweep(Report.arguments) else Report.arguments
    return sorted(arguments, key=is_override)  # a stable sort: flags and their values, then overrides


def _has_no_reader(pipe: int) -> bool:
    """Return whether nothing reads this pipe any more. Linux reports that as an error, and macOS as a hang-up."""
    poller = select.poll()
    poller.register(pipe, select.POLLOUT)
    return any(event & (select.POLLERR | select.POLLHUP) for _, event in poller.poll(0))


def run_task(config: DictConfig) -> float:
    """Do the run or the job that Hydra has composed, and return its objective. Any process can import this function."""
    with beginning(config):
        return start(config)


@contextmanager
def beginning(config: DictConfig | None = None) -> Iterator[None]:
    """Import the runner, and delete the run's folder if Ctrl-C comes before the run in the block has begun.

    Args:
        config: the run's settings, if they are known. The server of its workers then imports at the same time.
    """
    try:
        with nullcontext() if config is None else start_workers_early(config), remember_interrupts():
            import_without_collecting("harness.commands.run.start")
        yield
    except KeyboardInterrupt as interrupt:
        if not str(interrupt):  # the interrupt of a run that has begun carries a message
            delete_run_folder()
        raise
