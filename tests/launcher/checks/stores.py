"""The stores of two simulated ranks behave as torch's own, which are the judge wherever one rank suffices."""

import os
import sys
import time
from datetime import timedelta

import torch
import torch.distributed as dist
from checking import RANK, run
from pytest import approx, raises

dist.init_process_group("gloo")
TORCHS, SHORT = torch._C._distributed_c10d, timedelta(milliseconds=10)
CALLS = (
    *(("set", "a", "1"), ("set", "b", b"\xff"), ("set", "c", 1), ("get", "b"), ("add", "a", 2), ("add", "n", -1)),
    *(("append", "a", "4"), ("append", "new", "x"), ("multi_set", ["c", "d"], ["5", "6"]), ("multi_get", ["a", "d"])),
    *(("compare_set", "a", "34", "7"), ("compare_set", "a", "0", "8"), ("compare_set", "e", "0", "9")),
    *(("compare_set", "f", "", "9"), ("check", ["a", "f"]), ("check", ["a", "e"]), ("wait", ["a"]), ("wait", "a")),
    *(("delete_key", "d"), ("num_keys",), ("list_keys",), ("has_extended_api",), ("timeout",), ("clone",)),
    *(("queue_push", "q", "1"), ("queue_push", "q", "2"), ("queue_len", "q"), ("check", ["q"]), ("queue_pop", "q")),
    *(("queue_pop", "q", False), ("queue_pop", "q", False), ("queue_len", "q"), ("barrier", "alone", 1)),
    *(("set_timeout", SHORT), ("timeout",), ("get", "never"), ("wait", ["never"], SHORT)),
    *(("barrier", "pair", 2, SHORT), ("host",), ("libuvBackend",)),
)


def outcomes(store):
    for name, *arguments in CALLS:
        try:
            found = getattr(store, name)
            found = found(*arguments) if callable(found) else found
        except (AttributeError, TypeError, RuntimeError) as error:
            kinds = AttributeError, TypeError, NotImplementedError, dist.QueueEmptyError, RuntimeError
            found = next(kind for kind in kinds if isinstance(error, kind))
        if name == "list_keys":
            found = sorted(key for key in found if not key.endswith("/"))  # without those of the store itself
        yield name, arguments, found.get("a") if name == "clone" else found


def check_every_public_name_answers_as_torchs():
    assert {name for name in vars(dist.Store) if not name.startswith("_")} <= {name for name, *_ in CALLS}
    files = (f"{sys.argv[1]}/{name}" for name in ("ours", "torchs"))
    for make in (
        lambda module: module.TCPStore("127.0.0.1", 0, 1, True),
        lambda module: dist.PrefixStore("prefix", module.TCPStore("127.0.0.1", 0, None, True)),
        lambda module: module.FileStore(next(files), 1),
    )[: 3 * (RANK == 0)]:
        pairs = zip(outcomes(make(dist)), outcomes(make(TORCHS)), strict=True)
        assert not (different := [(ours, torchs) for ours, torchs in pairs if ours != torchs]), different


def check_all_names_of_a_server_or_a_file_are_one_store():
    for store in (
        dist.TCPStore(("localhost", "127.0.0.1")[RANK], 1234, is_master=RANK == 0),
        dist.FileStore(sys.argv[1] + ("/shared", "/./shared")[RANK], 2),
        dist.TCPStore(os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])),
    ):
        store.add("arrived", 1)
        dist.barrier()
        assert store.add("arrived", 0) == 2


def check_a_port_needs_exactly_one_server():
    with raises(dist.DistNetworkError, match="timed out after 10ms"):
        dist.TCPStore("localhost", 1235, timeout=SHORT)
    if RANK == 1:
        with raises(dist.DistNetworkError, match="address already in use"):
            dist.TCPStore("localhost", 1234, is_master=True)
    with raises(dist.DistStoreError, match="1/2 clients joined"):
        dist.TCPStore("localhost", 0, 2, True, SHORT)


def check_polling_ends_when_the_peer_comes():
    store = dist.distributed_c10d._get_default_store()
    dist.barrier()
    began_s = time.perf_counter()
    time.sleep(0.02 * RANK)
    store.add("polled", 1)
    while store.add("polled", 0) < 2:
        pass
    assert time.perf_counter() - began_s == approx(0.02, abs=1e-3)  # a call takes 0.1 ms


def check_a_queue_waits_for_its_value():
    store = dist.distributed_c10d._get_default_store()
    if RANK == 1:
        time.sleep(1)
        store.queue_push("jobs", "first")
    else:
        assert store.queue_pop("jobs") == b"first"


run(globals())
