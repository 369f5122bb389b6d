"""torchrun's flags, as `torch.distributed.run` of torch 2.16 has them; importing that would make --help wait."""

import math
import os
from argparse import SUPPRESS, ArgumentParser, Namespace

from hardware.launcher.common.options import Agent
from harness.errors import UserError, require

SWITCHES = ("standalone", "module", "no-python", "run-path", "virtual-local-rank")  # the flags without a value
HELP = {
    "nproc-per-node": "ranks on each node, or auto, gpu or cpu for all that a node has; or a list",
    "nnodes": "number of nodes, or MIN:MAX; or a list",
    "standalone": "one node",
    "module": "run a module, as python -m does",
    "max-restarts": "restarts of all ranks after failures (default: 0)",
}
UNUSED = (  # flags that mean nothing on simulated hardware, and are passed on to a real torchrun
    *("rdzv-conf", "node-rank", "local-addr", "start-method", "event-log-handler", "logs-specs", "numa-binding"),
    *("signals-to-handle", "exit-barrier-timeout"),
)
OF_LOG_FILES = (  # flags for torchrun's log files, which are accepted and ignored with a note
    *("log-dir", "redirects", "duplicate-stdout-filters", "duplicate-stderr-filters"),
    "log-line-prefix-template",
)
OF_AGENTS = (  # flags for torchrun's agents, the processes that start and watch the ranks of each node
    *("max-restarts", "monitor-interval", "shutdown-timeout", "role", "standalone", "virtual-local-rank"),
    *("rdzv-backend", "rdzv-endpoint", "rdzv-id", "master-addr", "master-port", *UNUSED),
)
FLAGS = tuple(dict.fromkeys((*HELP, *SWITCHES, *OF_AGENTS, *OF_LOG_FILES, "tee", "local-ranks-filter")))
_SHORT = {"module": ["-m"], "redirects": ["-r"], "tee": ["-t"]}


def spellings(name: str) -> list[str]:
    """Return the ways to write a flag.

    >>> spellings("rdzv-id"), spellings("module")
    (['--rdzv-id', '--rdzv_id'], ['-m', '--module'])
    """
    return [*_SHORT.get(name, ()), *dict.fromkeys((f"--{name}", f"--{name.replace('-', '_')}"))]


def add_flags(parser: ArgumentParser) -> None:
    """Add all flags to a parser. As in torchrun, variables such as PET_NNODES give their defaults."""
    group = parser.add_argument_group("torchrun's flags", "All are accepted, with hyphens or underscores; among them:")
    for name in FLAGS:
        default = os.environ.get(f"PET_{name.upper().replace('-', '_')}")
        words = HELP.get(name, SUPPRESS)
        if name in SWITCHES:
            group.add_argument(*spellings(name), action="store_true", default=default not in (None, "0"), help=words)
        else:
            group.add_argument(*spellings(name), default=default, metavar="N", help=words)


def agent_of(given: Namespace) -> Agent:
    """Return the settings of torchrun's agents, from the parsed command line.

    Raises:
        UserError: for a value that torchrun would refuse, and for a program that is not Python's.
    """
    if given.no_python and not given.run_path:
        raise UserError("--no-python starts a program that cannot be simulated or measured: name a Python file, or -m")
    defaults = Agent()
    values = {name: getattr(given, name.replace("-", "_")) for name in (*OF_AGENTS, *OF_LOG_FILES)}
    flags = []
    for name in OF_AGENTS:
        if value := values[name]:
            flags.append(f"--{name}" if value is True else f"--{name}={value}")
    ignored = [f"--{name}" for name in OF_LOG_FILES if values[name] not in (None, "0")]
    interval_s = _parse_number("--monitor-interval", given.monitor_interval, defaults.monitor_interval_s)
    require(interval_s > 0, "--monitor-interval", "must be > 0", interval_s)
    master_port = _parse_number("--master-port", given.master_port, defaults.master_port)
    is_static = (given.rdzv_backend or "static") == "static" and not given.standalone
    endpoint = given.rdzv_endpoint if is_static else None  # a static rendezvous is at the master's address
    host, _, port = (endpoint or "").partition(":")
    max_restarts = int(_parse_number("--max-restarts", given.max_restarts, defaults.max_restarts))
    timeout_s = _parse_number("--shutdown-timeout", given.shutdown_timeout, int(defaults.shutdown_timeout_s))
    return Agent(
        max_restarts=max_restarts,
        monitor_interval_s=interval_s,
        shutdown_timeout_s=timeout_s,
        is_elastic=not is_static,
        role=given.role or defaults.role,
        run_id=given.rdzv_id or defaults.run_id,
        master_addr=host or given.master_addr or defaults.master_addr,
        master_port=int(port if port.isdecimal() else master_port),
        virtual_local_rank=given.virtual_local_rank,
        flags=tuple(flags),
        ignored=tuple(ignored),
    )


def _parse_number(flag: str, text: str | None, default: float) -> float:
    """Parse a flag's value as a number >= 0 of the same type as `default`, which is returned if there is no value."""
    try:
        value = default if text is None else type(default)(text)
    except ValueError:
        value = math.nan  # this fails the check below
    kind = "whole number" if isinstance(default, int) else "number"
    require(0 <= value < 1e9, flag, f"must be a {kind} >= 0", text)
    return value
