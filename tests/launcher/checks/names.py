"""Every public name of `torch.cuda` works or is refused in a sentence; a user's bug raises CUDA's exception."""

import gc
import inspect
import io
import os
import warnings
from contextlib import AbstractContextManager
from datetime import timedelta
from types import ModuleType

import torch
import torch.distributed as dist
from checking import RANK, run
from pytest import raises
from torch.utils.data import DataLoader

from hardware.launcher.simulated.cuda.refusals import Refused

os.environ["CUDA_VISIBLE_DEVICES"] = "0,1" if RANK == 0 else "1,0"
dist.init_process_group("nccl")
MEMORY_BYTES = torch.cuda.get_device_properties().total_memory
ones = torch.ones(2, device="cuda")
ARGUMENTS = {  # by their names; a function that needs another one must be refused
    **dict.fromkeys(("device", "device_index", "peer_device", "seed", "debug_mode", "res", "range_id", "code"), 0),
    **{"fraction": 1.0, "msg": "text", "obj": ones, "stream": torch.cuda.current_stream(), "metadata": "text"},
    **{"new_state": torch.cuda.get_rng_state(), "new_states": torch.cuda.get_rng_state_all(), "annotation": "text"},
    **dict.fromkeys(("fwd", "bwd", "fn"), len),
    **{"streams": [torch.cuda.Stream()], "inputs": [ones]},
}


def public(module):
    """Yield the path and the value of each public name of a module and of its public modules."""
    own = [name for name, it in vars(module).items() if getattr(it, "__module__", None) == module.__name__]
    inner = [name for name, it in vars(module).items() if getattr(it, "__name__", "") == f"{module.__name__}.{name}"]
    for name in sorted({*getattr(module, "__all__", own), *inner}):
        if not name.startswith("_"):
            value = getattr(module, name)
            yield from public(value) if isinstance(value, ModuleType) else [(f"{module.__name__}.{name}", value)]


def call(function):
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:
        parameters = []
    needed = [it for it in parameters if it.default is it.empty and it.kind <= it.POSITIONAL_OR_KEYWORD]
    needed += [it for it in parameters if it.kind == it.VAR_POSITIONAL and it.name in ARGUMENTS]
    result = function(*(ARGUMENTS.get(each.name) for each in needed))
    if isinstance(result, AbstractContextManager):
        with result:
            pass


def check_every_public_name():
    failures, names = {}, dict([*public(torch.cuda), *public(torch.accelerator), *public(torch.backends.cudnn)])
    for path, value in names.items():
        try:
            with warnings.catch_warnings(action="ignore"):  # some are deprecated
                if callable(value):
                    call(value)
        except Refused as error:
            assert "\n" not in str(error) and ": " in str(error)
        except Exception as error:
            failures[path] = error
    assert len(names) > 200 and not failures, failures


def check_streams_and_events_have_all_of_torchs_names():
    stream, event = torch.cuda.Stream(priority=-1), torch.cuda.Event()
    for ours, base in ((stream, torch._C.Stream), (event, torch._C.Event)):
        assert [name for name in vars(base) if not name.startswith("_") and not hasattr(ours, name)] == []
    with torch.Stream("cuda") as other:
        assert torch.accelerator.current_stream() == other != stream and other.device == ones.device
    assert torch.cuda.current_stream() == torch.cuda.default_stream() and isinstance(event, torch.Event)


def check_old_types_make_tensors():
    made = torch.cuda.FloatTensor([1, 2])
    assert made.is_cuda and made.tolist() == [1, 2] and torch.cuda.LongTensor(2, 3).shape == (2, 3)
    assert isinstance(torch.ones(2).type(torch.cuda.HalfTensor), torch.cuda.HalfTensor)


def check_visible_devices_give_each_rank_its_own_first_gpu():
    dist.all_reduce(total := ones.clone())
    assert total.tolist() == [2, 2]


def check_a_group_can_be_split():
    alone = dist.split_group(split_ranks=[[0], [1]])
    assert dist.get_process_group_ranks(alone) == [RANK] and alone.get_group_store().add("mine", 1) == 1


def check_groups_take_options_a_new_time_out_and_coalescing():
    options = dist.ProcessGroupNCCL.Options(is_high_priority_stream=True)
    options.config.max_ctas = 4
    group, received = dist.new_group(pg_options=options), torch.zeros_like(ones)
    with dist._coalescing_manager(group, ones.device):
        dist.irecv(received, 1 - RANK, group)
        dist.isend(ones, 1 - RANK, group)
    assert received.tolist() == [1, 1]
    getattr(dist, "set_timeout", dist.distributed_c10d._set_pg_timeout)(timedelta(seconds=3), group)
    if RANK == 0:
        with raises(dist.DistBackendError, match="3000ms"):
            dist.all_reduce(received, group=group)


def check_bugs_raise_cudas_exceptions():
    timed, untimed = torch.cuda.Event(enable_timing=True), torch.cuda.Event()
    forked_loader = DataLoader([0], num_workers=1, collate_fn=lambda _: ones + 1, multiprocessing_context="fork")
    for bug, kind, words in (
        (lambda: torch.ones(1, device=2), torch.AcceleratorError, "invalid device ordinal"),
        (lambda: torch.embedding(ones[None], ones.long()), torch.AcceleratorError, "device-side assert"),
        (lambda: torch.nn.functional.nll_loss(ones[None], ones[:1].long() + 1), torch.AcceleratorError, "assert"),
        (lambda: ones.gather(3, ones.long()), IndexError, "Dimension out of range"),
        (lambda: ones.long()[None] @ ones.long()[:, None], RuntimeError, "\"addmm_cuda\" not implemented for 'Long'"),
        (lambda: torch.empty(2**50, device="cuda"), torch.OutOfMemoryError, "CUDA out of memory"),
        (lambda: ones.clone().untyped_storage().resize_(MEMORY_BYTES), torch.OutOfMemoryError, "CUDA out of memory"),
        (lambda: torch.nested.nested_tensor([ones, ones[:1]]), Refused, "torch.jagged"),
        (lambda: torch.sparse_coo_tensor(ones.long()[None], ones, (2,)), RuntimeError, "sparse tensors cannot lie"),
        (lambda: untimed.elapsed_time(timed), ValueError, "enable_timing=True"),
        (lambda: timed.elapsed_time(timed), ValueError, "must be recorded"),
        (lambda: list(forked_loader), RuntimeError, "initialization"),
        (lambda: torch.nn.DataParallel(torch.nn.Linear(1, 1).cuda())(ones[:, None]), Refused, "a rank has one GPU"),
    ):
        with raises(kind, match=words):
            bug()


def check_memory_stays_reserved_until_the_cache_is_emptied():
    gc.collect()  # the tracebacks of earlier checks hold tensors
    torch.cuda.empty_cache()
    before = torch.cuda.memory_reserved()
    torch.empty(2**20, dtype=torch.uint8, device="cuda")
    assert torch.cuda.memory_reserved() == before + 2**20 and torch.cuda.memory_allocated() == before
    assert sum(segment["total_size"] for segment in torch.cuda.memory_snapshot()) == before
    torch.cuda.empty_cache()
    torch.cuda.set_per_process_memory_fraction(2**19 / MEMORY_BYTES)
    with raises(torch.OutOfMemoryError, match=r"0\.50 MiB allowed"):
        torch.empty(2**20, dtype=torch.uint8, device="cuda")
    torch.cuda.set_per_process_memory_fraction(1.0)


def check_ranks_on_one_gpu_share_its_memory():
    torch.save(torch.empty(int(0.6 * MEMORY_BYTES), dtype=torch.uint8), file := io.BytesIO())
    file.seek(0)
    if RANK == 1:
        torch.load(file, map_location="cuda:1")  # the first GPU of rank 0
    dist.barrier()
    if RANK == 0:
        assert torch.cuda.mem_get_info()[0] < 0.4 * MEMORY_BYTES
        with raises(torch.OutOfMemoryError, match="Other ranks have"):
            torch.load(file, map_location="cuda:0")


run(globals())
