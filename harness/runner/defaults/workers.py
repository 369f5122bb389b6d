"""Chooses the number of workers, and the clients of a federation."""

from dataclasses import replace
from pathlib import Path

import numpy as np
from omegaconf import open_dict

from algorithms.parts.federation.availability import Trace
from algorithms.parts.federation.clients import WithClients
from hardware.base import Hardware
from harness.core.contract import interleaving
from harness.environment.sizes import SIMULATED_RANKS
from harness.errors import UserError
from harness.records import stored_calibration
from harness.runner.defaults.keys import replace_setting_
from harness.runner.defaults.recipe import find_batch_recipe, get_recipe
from harness.runner.settings import WORKERS
from harness.runner.setup import Setup
from harness.sampling.splits import ByUser, check_users
from harness.settings.build import build
from harness.settings.defaults import Defaults
lazy from hardware.simulated.network.topologies import Switch  # most real runs need no simulator

CLIENTS = "algorithm.num_clients"
NAMES_USERS = "algorithm.availability.names_users"
PARTICIPATION = "algorithm.participation"
CALIBRATED_SIZES = {"hardware.memory.sockets", "hardware.memory.cores_per_socket"}
FEWEST_SAMPLED = 10  # the clients of a round in McMahan et al. (AISTATS 2017), and with our files' defaults
MOST_SAMPLED = 100  # the most clients in a default round; a simulated cluster gets a worker for each
CRITICAL_BATCHES = 4  # a global batch of this many critical ones needs only 1.25 times the steps of an infinite one


def choose_clients_(defaults: Defaults, setup: Setup) -> Setup:
    """If the clients are the users of the data, take one for each user, and sample 10 to 100 of them in a round."""
    algorithm = setup.algorithm
    if not (isinstance(algorithm, WithClients) and isinstance(algorithm.partition, ByUser)):
        return setup
    num_clients = algorithm.num_clients
    if defaults.has(CLIENTS) and setup.problem.user_of_sample is not None:  # the algorithm refuses data without users
        check_users(setup.problem.user_of_sample, "algorithm/partition=by_user")
        num_clients = len(np.unique(setup.problem.user_of_sample))
        setup = replace_setting_(defaults, setup, CLIENTS, num_clients, "the data have this number of users")
    if not defaults.has(PARTICIPATION):
        return setup
    default_sampled = round(defaults.config.algorithm.participation * num_clients)
    sampled = min(max(default_sampled, FEWEST_SAMPLED), MOST_SAMPLED, num_clients)
    if sampled == default_sampled:
        return setup
    reason = f"a round then has {sampled} of the {num_clients:,} clients"
    return replace_setting_(defaults, setup, PARTICIPATION, float(f"{sampled / num_clients:.3g}"), reason)


def name_users_in_trace_(defaults: Defaults, setup: Setup) -> Setup:
    """If each client is one user of the data, let a trace of availability name the users by their ids."""
    algorithm = setup.algorithm
    # A user's subclass of Trace may read its file in another way.
    if not isinstance(algorithm, WithClients) or type(algorithm.availability) is not Trace:
        return setup
    if not isinstance(algorithm.partition, ByUser):
        return setup
    if defaults.is_chosen(NAMES_USERS):
        return setup
    algorithm.partition.check_labels(setup.problem, "algorithm/partition", "algorithm/partition=iid")
    if not algorithm.is_client_a_user(setup.problem):
        return setup
    if not algorithm.availability.may_name_users(setup.problem.list_all_users()):
        return setup
    with open_dict(defaults.config.algorithm.availability):  # a user's own YAML file may lack the setting
        return replace_setting_(defaults, setup, NAMES_USERS, True, "each client is one user of the data")


def choose_workers_(defaults: Defaults, setup: Setup) -> Setup:
    """Lower the default number of workers of a simulated cluster, if the algorithm cannot run on all of them."""
    if not defaults.has(WORKERS):
        return setup
    hardware = setup.hardware
    # This flag lets `fit_workers_to_layers` lower the number later, once dry runs show how far a model can be split.
    setup = replace(setup, has_default_workers=setup.algorithm.splits_model and not hardware.joins_world)
    offered = hardware.num_workers  # None stands for as many as the machine has
    cores = _count_uneven_cores(defaults, setup)
    if offered is None and cores:
        return _replace_workers_(defaults, setup, cores, "a real run has this number of cores")
    if offered is None or hardware.known_settings.network is None:  # the remaining rules are for clusters
        return setup
    if setup.algorithm.needs_shared_memory and not hardware.shares_memory and hardware.how_to_share_memory:
        ranks_of_first_host = hardware.hosts.count(hardware.hosts[0])  # `hosts` has the host of each rank
        return _replace_workers_(defaults, setup, ranks_of_first_host, "only the GPUs of one host share memory")
    num_servers = setup.num_servers - setup.num_colocated  # the servers that need a device of their own
    if hardware.kind == "simulated" and 0 < num_servers < offered and not _can_connect(hardware, offered + num_servers):
        reason = "the network has no further place for a server"
        return _replace_workers_(defaults, setup, offered - num_servers, reason)
    return setup


def share_cores_with_server_(defaults: Defaults, setup: Setup) -> Setup:
    """Give each of two cores a worker, although the algorithm has a server, which mostly waits."""
    hardware = setup.hardware
    if not defaults.has(WORKERS) or hardware.num_workers is not None or not _has_only_cores(hardware):
        return setup
    if hardware.workers_offered != 2 or setup.algorithm.servers() != 1 or setup.data.servers():
        return setup
    if not _can_run(setup, 2):
        return setup
    return _replace_workers_(defaults, setup, 2, "the server computes little, and needs no core of its own")


def limit_workers_(defaults: Defaults, setup: Setup) -> Setup:
    """Take no more workers than the critical batch of the problem's recipe can use.

    On mnist1d that is eight. A recipe with a `largest_batch` is meant for many workers, and shrinks their batches.
    """
    recipe = get_recipe(setup)
    if recipe is None or recipe.largest_batch or find_batch_recipe(defaults, setup) is None:
        return setup
    usual_batch = recipe.batch_size or setup.problem.minibatch_size
    most_workers = max(2, int(CRITICAL_BATCHES * recipe.critical_batch / usual_batch))
    return lower_workers_(defaults, setup, most_workers, "the problem's critical batch lets more workers gain little")


def lower_workers_(defaults: Defaults, setup: Setup, most_workers: int, reason: str) -> Setup:
    """Lower the default number of cores that train one model, unless the run's other settings need them all."""
    is_default = defaults.has(WORKERS) or (WORKERS in defaults.notes and not defaults.is_chosen(WORKERS))
    if not is_default or not _has_only_cores(setup.hardware):
        return setup
    algorithm = setup.algorithm
    if isinstance(algorithm, WithClients):  # each sampled client keeps its worker, and further workers would idle
        most_workers = max(2, algorithm.wanted_workers or setup.num_workers)
    elif algorithm.takes == "own":  # the workers train models of their own, as in a search
        return setup
    if most_workers >= setup.num_workers or not _can_run(setup, most_workers):
        return setup
    return _replace_workers_(defaults, setup, most_workers, reason)


def _has_only_cores(hardware: Hardware) -> bool:
    """Return whether the workers are cores that the run starts itself, and no topology depends on their number."""
    if hardware.has_gpus or hardware.joins_world:
        return False
    network = hardware.known_settings.network
    if network is None:
        return True
    return type(network) is Switch


def _can_run(setup: Setup, num_workers: int) -> bool:
    """Return whether a run's other settings, such as its stragglers or its mesh, allow a number of workers."""
    try:
        resized = setup.with_workers(num_workers)
        resized.machine.check(resized.num_servers)
        resized.algorithm.preflight(resized.problem, num_workers, resized.epochs)
    except UserError:
        return False
    return True


def _count_uneven_cores(defaults: Defaults, setup: Setup) -> int | None:
    """Return a calibrated machine's cores if they do not divide evenly among its sockets; else None."""
    # A calibration rounds the cores per socket up, so the simulated machine then has more cores than the real one.
    is_calibrated = CALIBRATED_SIZES.issubset(setup.calibration.get("settings", ()))
    if not is_calibrated or defaults.config.hardware.memory.pin_policy == "siblings":
        return None  # with "siblings", workers take hardware threads and not whole cores
    cores = stored_calibration.value("machine.cores", 0)
    return cores if cores % defaults.config.hardware.memory.sockets else None


def check_sampled_clients(defaults: Defaults, setup: Setup) -> Setup:
    """Refuse a run whose sampled clients would get more workers than can be simulated one by one."""
    algorithm = setup.algorithm
    if isinstance(algorithm, WithClients) and (sampled := _count_wanted_workers(setup)):
        cause = f"{PARTICIPATION} of {algorithm.num_clients:,} clients, with a worker for each sampled one,"
        SIMULATED_RANKS.check(sampled + 1, cause, "lower it, or set algorithm.queue_clients=true")  # plus the server
    return setup


def add_workers_for_clients_(defaults: Defaults, setup: Setup) -> Setup:
    """Give each sampled client a worker of a simulated cluster, even if the user has chosen fewer."""
    sampled = _count_wanted_workers(setup)
    if sampled is None:
        return setup
    hardware = setup.hardware
    offered = hardware.workers_offered
    try:
        replace(hardware, num_workers=sampled + 1).check(num_servers=1)
    except UserError:
        defaults.notes[WORKERS] = f"{sampled} sampled clients queue for {offered} workers: the network is too small"
        return setup
    setup = _replace_workers_(defaults, setup, sampled, reason="")  # a longer note replaces the usual one below
    choice = f"with algorithm.queue_clients=true they queue for {offered}"
    defaults.notes[WORKERS] = f"{WORKERS}={sampled}, so that the sampled clients work side by side; {choice}"
    return setup


def _count_wanted_workers(setup: Setup) -> int | None:
    """Return the number of sampled clients, if a simulated cluster is to grow to that many workers; else None.

    A single worker is a sequential run, and a replay keeps its recorded ranks.
    """
    algorithm = setup.algorithm
    hardware = setup.hardware
    if not (isinstance(algorithm, WithClients) and algorithm.wanted_workers and _is_simulated_cluster(hardware)):
        return None
    sampled = algorithm.wanted_workers
    if not 1 < hardware.workers_offered < sampled:
        return None
    replay = setup.settings.replay
    if replay and len(interleaving.read(Path(replay, interleaving.FILE))) <= sampled:
        return None  # the replayed run had too few ranks for the sampled clients and their server
    return sampled


def _replace_workers_(defaults: Defaults, setup: Setup, num_workers: int, reason: str) -> Setup:
    defaults.replace_(WORKERS, num_workers, reason)
    return replace(setup, hardware=build(defaults.config.hardware, "hardware"))


def _can_connect(hardware: Hardware, num_ranks: int) -> bool:
    try:
        hardware.known_settings.network.check(num_ranks)
    except UserError:
        return False
    return True


def _is_simulated_cluster(hardware: Hardware) -> bool:
    """Return whether further workers would be further simulated devices, which take no cores from the others."""
    if hardware.kind != "simulated":
        return False
    has_cores = (hardware.shares_memory and not hardware.has_gpus) or hardware.known_settings.cores is not None
    return not has_cores
