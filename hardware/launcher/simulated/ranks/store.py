"""The stores of a rank's process, whose values the launcher keeps: the default one, TCPStore and FileStore.

They use no socket and no file. Simulated hosts have no addresses, so the port alone identifies a TCPStore, and a server
that has ended still answers. A call takes no virtual time unless it polls, by repeating a call with the same result.
"""

import os
import pickle
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, NoReturn

import torch.distributed as dist

from hardware.launcher.simulated.ranks.engine import RankEngine
from hardware.simulated.torch_backend.store import TIMEOUT
from harness.errors import UserError

DEFAULT_TIMEOUT = timedelta(seconds=300)  # torch's
_FREE_PORTS = 40_000  # a server that asks for port 0 gets the next unused number above this
_PASSED = "\0"  # separates a key from the name of the method that is really meant; see `passed_on`
_kept = list["RankStore"]()  # keeps all stores alive: a PrefixStore holds only the half of a store that is in C++


class RankStore(dist.Store):
    """A stand-in for `SimulatedStore` in the process of a rank. That class documents the methods.

    Args:
        timeout: how long waits may take in virtual time.
        space: the namespace of its keys, which is "" for the default store.
    """

    timeout: timedelta  # a property that torch's stubs lack

    def __init__(self, engine: RankEngine, timeout: timedelta = TIMEOUT, space: str = "") -> None:
        super().__init__()
        self._engine = engine
        self._space = space
        self.set_timeout(timeout)
        _kept.append(self)

    def view(self, timeout: timedelta = TIMEOUT, space: str | None = None) -> RankStore:
        """Return another handle on the same keys, or on those of the namespace `space`."""
        return RankStore(self._engine, timeout, self._space if space is None else space)

    def clone(self) -> RankStore:
        """Return another handle on the same keys."""
        other = dist.Store.__new__(type(self))
        RankStore.__init__(other, self._engine, self.timeout)
        vars(other).update(vars(self))
        return other

    def set(self, key: str, value: str | bytes) -> None:
        """Write a value."""
        self.ask("set", _check_key(key), _check_value(value))

    def append(self, key: str, value: str | bytes) -> None:
        """Append to a value."""
        self.ask("append", _check_key(key), _check_value(value))

    def queue_push(self, key: str, value: str | bytes) -> None:
        """Append a value to a queue."""
        self.ask("queue_push", _check_key(key), _check_value(value))

    def queue_pop(self, key: str, block: bool = True) -> bytes:
        """Remove the first value of a queue, and return it."""
        return self.ask("queue_pop", _check_key(key), bool(block))

    def add(self, key: str, amount: int) -> int:
        """Add to a number, and return the sum."""
        if not hasattr(amount, "__index__"):
            raise TypeError(f"a store adds integers, got {amount!r}")
        return self.ask("add", _check_key(key), int(amount))

    def compare_set(self, key: str, expected: str | bytes, desired: str | bytes) -> bytes:
        """Write `desired` if the value is `expected`, and return the value afterwards."""
        key, passed, method = _check_key(key).partition(_PASSED)  # `passed_on` sends other calls through this method
        if not passed:
            return self.ask("compare_set", key, _check_value(expected), _check_value(desired))
        if method == "list_keys":
            keys = [full_key.removeprefix(key) for full_key in self.list_keys() if full_key.startswith(key)]
            return pickle.dumps(keys)
        arguments, options = pickle.loads(_check_value(desired))
        return pickle.dumps(getattr(self, method)(key, *arguments, **options))

    def multi_set(self, keys: Sequence[str], values: Sequence[str | bytes]) -> None:
        """Write several values."""
        if len(keys) != len(values):
            raise RuntimeError("multiSet keys and values vectors must be of same size")
        self.ask("multi_set", _check_keys(keys), [_check_value(value) for value in values])

    def wait(self, keys: Sequence[str], timeout: timedelta | None = None) -> None:
        """Wait until all keys are there."""
        self.ask("wait", _check_keys(keys), timeout=timeout)

    def has_extended_api(self) -> bool:
        """Return True: it has `append`, `multi_get` and `multi_set`."""
        return True

    def ask(self, method: str, *arguments: Any, timeout: timedelta | None = None) -> Any:
        """Call a method of the launcher's store."""
        timeout_s = (self.timeout if timeout is None else timeout).total_seconds()
        return self._engine.ask("store", "call", (self._space, method, arguments), timeout_s)


def _check_key(key: Any) -> str:
    return _check_value(key).decode()


def _check_keys(keys: Any) -> list[str]:
    if isinstance(keys, str | bytes):
        raise TypeError(f"the keys must be a list, got {keys!r}")
    return [_check_key(key) for key in keys]


def _check_value(value: Any) -> bytes:
    if not isinstance(value, str | bytes | bytearray):
        raise TypeError(f"keys and values of a store are str or bytes, got {type(value).__name__}")
    return value.encode() if isinstance(value, str) else bytes(value)


def _make_method(method: str, *checks: Callable) -> Callable[..., Any]:
    return lambda store, *args: store.ask(method, *(check(arg) for check, arg in zip(checks, args, strict=True)))


# Define the methods that only check their arguments and ask the launcher.
for _name in ("get", "delete_key", "queue_len"):
    setattr(RankStore, _name, _make_method(_name, _check_key))
for _name in ("check", "multi_get"):
    setattr(RankStore, _name, _make_method(_name, _check_keys))
for _name in ("num_keys", "list_keys"):
    setattr(RankStore, _name, _make_method(_name))
for _alias, _name in {"deleteKey": "delete_key", "getNumKeys": "num_keys"}.items():  # as a PrefixStore calls them
    setattr(RankStore, _alias, getattr(RankStore, _name))


def passed_on() -> dict[str, Callable[..., Any]]:
    """Return replacements for the PrefixStore methods that C++ does not pass on. They travel in a `compare_set`."""

    def wrap_method(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
        def method(store: dist.PrefixStore, *arguments: Any, **options: Any) -> Any:
            if not isinstance(store._underlying_non_prefix_store, RankStore):  # type: ignore[attr-defined]
                return original(store, *arguments, **options)
            key, *more_args = arguments or (options.pop("key", ""),)
            return pickle.loads(store.compare_set(f"{key}{_PASSED}{name}", "", pickle.dumps((more_args, options))))  # type: ignore[arg-type]

        return method

    names = ("queue_push", "queue_pop", "queue_len", "list_keys")
    return {name: wrap_method(name, getattr(dist.Store, name)) for name in names}


class TCPStore(RankStore):
    """Replaces torch's class of the same name, without a socket.

    All simulated hosts have this machine's names, so the port alone says which store is meant. That of MASTER_PORT is
    there from the start, as under torchrun.

    Args:
        store: the rank's default store. The other arguments are torch's.
    """

    def __init__(
        self,
        store: RankStore,
        host_name: str,
        port: int,
        world_size: int | None = None,
        is_master: bool = False,
        timeout: timedelta = DEFAULT_TIMEOUT,
        wait_for_workers: bool = True,
        multi_tenant: bool = False,
        master_listen_fd: int | None = None,
        use_libuv: bool | None = None,
    ) -> None:
        if not (isinstance(host_name, str) and hasattr(port, "__index__") and 0 <= port < 2**16):
            raise TypeError(
                f"TCPStore takes the name of a host and a port from 0 to 65535, got {host_name!r}, {port!r}"
            )
        servers = store.view(timeout, "servers")
        if is_master and port == 0:
            port = _FREE_PORTS + servers.add("free", 1)
        self.host = host_name
        self.port = int(port)
        self.libuvBackend = use_libuv is not False
        space = ""
        if str(port) != os.environ.get("MASTER_PORT"):
            server = _serve(servers, port, multi_tenant) if is_master else _connect(servers, host_name, port)
            space = f"port {port} of {server}"
        super().__init__(store._engine, timeout, space)
        if world_size is None or world_size < 0:
            return
        joined = store.view(timeout, f"clients of {self._space}")  # the n-th client sets the key n here
        joined.set(str(count := self.add("init/", 1)), "")
        if is_master and wait_for_workers and count < world_size:
            try:
                joined.wait([str(world_size)])
            except dist.DistStoreError:
                raise dist.DistStoreError(
                    f"Timed out after {timeout.total_seconds():g} seconds waiting for clients. "
                    f"{self.add('init/', 0)}/{world_size} clients joined."
                ) from None


def _serve(servers: RankStore, port: int, multi_tenant: bool) -> str:
    """Take a port, and return the server's name. A rank may take its own port again: it has dropped the old store."""
    this_rank = f"host {os.environ['GROUP_RANK']}, rank {servers._engine.current.rank}"
    server = f"{this_rank}, number {len(_kept)}"
    holder = servers.compare_set(f"server of port {port}", "", server).decode()
    if holder.startswith(f"{this_rank},"):
        servers.set(f"server of port {port}", server := holder if multi_tenant else server)
        return server
    host, rank, _ = holder.split(", ")
    if not this_rank.startswith(f"{host},"):
        raise UserError(
            f"{rank} on another host already serves a TCPStore on port {port}, and simulated hosts have no addresses "
            "to tell two of them apart: give each host's store its own port"
        )
    raise dist.DistNetworkError(
        f"The server socket has failed to listen on any local network address. port: {port}, code: -98, name: "
        f"EADDRINUSE, message: address already in use ({rank} has it: only one rank may pass is_master=True)"
    )


def _connect(servers: RankStore, host_name: str, port: int) -> str:
    """Wait for the server of a port, and return its name."""
    try:
        return servers.get(f"server of port {port}").decode()
    except dist.DistStoreError:
        raise dist.DistNetworkError(
            f"The client socket has timed out after {servers.timeout.total_seconds() * 1e3:.0f}ms while trying to "
            f"connect to ({host_name}, {port})."
        ) from None


class FileStore(RankStore):
    """Replaces torch's class of the same name: ranks that name the same file share a store, without any file.

    Args:
        store: the rank's default store.
        world_size: the number of ranks; the next ones get a new store, since torch deletes the file after them.
    """

    def __init__(self, store: RankStore, file_name: str, world_size: int = -1) -> None:
        path = os.path.realpath(file_name)
        if not os.path.isdir(os.path.dirname(path)):
            raise dist.DistStoreError(f"No such file or directory: {file_name}")
        number = (store.view(space="files").add(path, 1) - 1) // world_size if world_size > 0 else 0
        super().__init__(store._engine, DEFAULT_TIMEOUT, f"file {path}, number {number}")
        self.path = file_name
        self.add("refcount/", 1)

    def has_extended_api(self) -> bool:
        """Return False, as torch's does."""
        return False

    def queue_push(self, *arguments: Any, **options: Any) -> NoReturn:
        """Refuse queues, as torch's does."""
        raise NotImplementedError("queue support is not implemented.")

    queue_pop = queue_len = queue_push
