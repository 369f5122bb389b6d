"""Step 2 of a run: refuses what cannot work before a worker starts. `checks/__init__.py` gives the form of a check."""

from harness.environment.interrupts import remember_interrupts
from harness.environment.wandb_routing import EARLY, send_calls_to
from harness.errors import UserError
from harness.runner.checks import (
    Check,
    Findings,
    absences,
    algorithm,
    apply_checks,
    budget,
    checkpoints,
    data,
    float8,
    hardware,
    hints,
    kernels,
    loader,
    memory,
    model,
    parts,
    replay,
    schedule,
    settings,
    sizes,
    streams,
    timed_as,
    workers,
)
from harness.runner.program.timed_as import reword_error
from harness.runner.setup import Setup


@remember_interrupts()
@send_calls_to(EARLY)
def check_setup(setup: Setup) -> tuple[Setup, list[str]]:
    """Refuse a run that cannot work, and leave out workers that the algorithm cannot use.

    Returns:
        the setup that will run, and notes of one line each.

    Raises:
        UserError: with a sentence that names what would work.
    """
    return apply_checks(setup, CHECKS)


def check_timed_as(setup: Setup) -> Findings:
    """Put the prediction of the large model that `timed_as` names through all checks too."""
    if setup.timed_as is None:
        return []
    setup, _ = apply_checks(setup, [timed_as.prepare_small_model])
    try:
        prediction, _ = check_setup(setup.large())
    except UserError as error:
        raise reword_error(setup, error) from error
    return [setup, *timed_as.compare_with_large_model(setup, prediction)]


CHECKS: tuple[Check, ...] = (
    # These need only the options, so they refuse a run at once.
    settings.check_users_files,
    settings.list_replaced_defaults,
    hints.warn_about_hints,
    settings.check_torch,
    sizes.check_ranks,
    check_timed_as,
    hardware.check_launcher,
    hardware.check_fake_tensors,
    kernels.check_gpus,
    hardware.check_shared_memory,
    hardware.check_shared_optimizer,
    kernels.check_kernel,
    kernels.check_rows,
    data.check_own_samples,
    data.check_data_servers,
    hardware.check_devices_exist,
    # These need the data, and make sure that there is room for the model.
    data.load_data,
    algorithm.check_weights,
    kernels.warn_about_kernels,
    workers.warn_about_workers,
    hardware.note_unused_threads,
    memory.check_room,
    memory.warn_about_building,
    streams.check_stream,
    # These settle the workers, the optimizer and the budget.
    algorithm.name_embeddings_for_muon,
    workers.fit_workers_to_layers,
    algorithm.ask_algorithm,
    budget.check_budget,
    sizes.check_steps,
    schedule.check_scheduler,
    schedule.warn_about_vanished_rate,
    kernels.fall_back_to_autograd,
    # These see the run as it will be executed.
    hardware.check_compute_model,
    algorithm.check_evaluation_place,
    checkpoints.check_checkpoint_settings,
    absences.check_absences,
    replay.check_replay,
    data.check_shares,
    streams.check_division,
    data.list_problem_notes,
    data.list_partition_notes,
    data.check_shard_sizes,
    model.check_model,
    float8.check_float8,
    settings.note_compiling,
    hardware.check_symmetry,
    memory.warn_about_memory,
    budget.note_borrowed_target,
    settings.warn_about_settings,
    settings.warn_about_learning_rate,
    loader.check_loader,
    algorithm.list_algorithm_notes,
    parts.note_shared_parts,
    workers.warn_about_tasks,
    hardware.warn_about_network,
    hardware.warn_about_named_servers,
    hardware.ask_hardware,
)
