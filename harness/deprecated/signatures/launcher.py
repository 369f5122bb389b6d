"""Old arguments and members of the launcher."""

import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

import torch

from hardware.launcher.common.attempt import Attempt
from hardware.launcher.common.options import Options
from hardware.launcher.common.script import Script
from hardware.launcher.simulated.fake.shapes import Effect
from hardware.launcher.simulated.rank import Life
from hardware.launcher.simulated.ranks.channel import RankChannel
from hardware.launcher.simulated.run import Watch
from hardware.launcher.simulated.virtual_time import virtual_time
from harness.deprecated.old_calls import adapt_field_order, only_if

_EXECUTION = ["observations", "workers", "facts", "metrics", "timeline", "tags", "interleavings", "failure"]
_ATTEMPT = ["start_s", "end_s", "steps_s", "logged", "notes"]
init_attempt = adapt_field_order(Attempt, [*_EXECUTION, *_ATTEMPT], moved="start_s", kind=int | float)
has_spawned = property(lambda parent: bool(parent._parents))
has_no_peers = property(lambda parent: not parent.role.is_rank)
script = property(lambda life: Script(life.options.script, life.options.arguments, life.options.is_module))


def become_rank(self: Any) -> None:
    """Let the other ranks begin, if they wait for the script of this `Parent`."""
    with self.role.lock:
        if self.role.is_alone:
            self.role._become_rank()


def give_way(self: Any) -> None:
    """Do nothing, since the rank of a script has no background activity that could take its core."""


def init_effect(self: Effect, result: Any, written: Mapping[int, Any], is_small: bool, is_view: bool) -> None:
    """Build an effect whose tensors have no known size, so that only `is_small` decides whether they get values."""
    Effect.__init__(self, result, written, is_small, most_bytes=sys.maxsize, is_view=is_view)


def init_life(
    self: Life,
    simulation: Any,
    script: Script,
    environments: list[dict[str, str]],
    seed: int,
    debugged: int,
    terminal: int,
    began_s: float,
    names_gpus: bool,
) -> None:
    """Build the life of ranks in a first attempt, with the launcher's default options."""
    path, *arguments = script._arguments
    options = Options(
        hardware="",
        config_dir=None,
        overrides=[],
        num_workers=len(environments),
        log_rank="0",
        timeline=None,
        seed=seed,
        script=Path(path),
        arguments=arguments,
    )
    Life.__init__(
        self,
        simulation,
        options,
        environments,
        identity={},
        debugged=debugged,
        terminal=terminal,
        began_s=began_s,
        start_s=0.0,
        names_gpus=names_gpus,
    )


def post_message(self: RankChannel, sends: bool, rank: int, peer: int | None, tag: int, tensor: torch.Tensor) -> Any:
    """Post one side of a message on the plain route."""
    return RankChannel.post(self, sends, rank, peer, tag, tensor, route="plain", joins=False)


def _init_watch_of_engine(self: Watch, engine: Any) -> None:
    """Build a watch that only names a rank that keeps the others waiting."""
    silent_rank: Any = SimpleNamespace(watch=lambda: None, show_output=lambda: None)
    Watch.__init__(self, engine, [silent_rank], [0])


@only_if(lambda shown: isinstance(shown, str))
def _init_watch_of_ranks(self: Watch, engine: Any, ranks: Any, shown: str) -> None:
    """Build a watch that shows the output of "all" ranks, or of the one with this number."""
    Watch.__init__(self, engine, ranks, range(len(ranks)) if shown == "all" else [int(shown)])


init_watch = (_init_watch_of_engine, _init_watch_of_ranks)


def use_virtual_time(clock_of_thread: Callable[[], Any]) -> AbstractContextManager[None]:
    """Pass `clock_of_thread` on as `clock_of_process`."""
    return virtual_time(clock_of_thread)


def refuse_patched(store: Any, num_ranks: int, shown: str, compiles: bool) -> NoReturn:
    """Refuse to patch torch for ranks that are threads."""
    raise TypeError(
        "patched for threads was removed: the launcher's ranks are processes now, "
        "so fork them in hardware.launcher.simulated.patches.patched(num_ranks, compiles)"
    )
