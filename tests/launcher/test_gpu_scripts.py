"""Scripts for GPUs on simulated ones: values are those of the CPU, and `torch.cuda` is as the hardware's file says."""

import shutil
from pathlib import Path
from textwrap import dedent

import pytest
import torch
from extras import needs

from hardware.launcher.simulated.cuda import library
from harness.commands.launch.command import main

PROGRAMS = Path(__file__).parent / "gpus"
pytestmark = [
    pytest.mark.linux("the launcher"),
    pytest.mark.skipif(shutil.which("g++") is None, reason="needs a C++ compiler, g++"),
]


@pytest.fixture
def launch(tmp_path, capsys):
    """Runs a script as all ranks: the lines of its output; it must end well unless `fails`, which gives its error."""

    def run(text, *arguments, hardware="sim_dgx", options=(), workers=2, fails=False):
        path = text if isinstance(text, Path) else tmp_path / "script.py"
        if path is not text:
            path.write_text(dedent(text))
        command = ["--hardware", hardware, "--num-workers", str(workers), "--log-rank", "all", "tracking=none"]
        status = main([*command, *options, str(path), *map(str, arguments)])
        seen = capsys.readouterr()
        assert status == fails, seen.err
        return seen.err.splitlines()[-1] if fails else seen.out.splitlines()

    return run


def numbers(lines):
    """What a program tells: words, and numbers written as `float.hex`."""
    return [[float.fromhex(word) if "0x" in word else word for word in line.split()] for line in lines]


@pytest.mark.filterwarnings("ignore")  # of torch.compile, which compiles nothing
@pytest.mark.parametrize(
    ("name", "arguments", "workers"),
    [
        ("gpt", ["float64", "3"], 2),
        pytest.param("ddp", ["{}"], 4, marks=pytest.mark.slow),
        pytest.param("fsdp", ["{}"], 4, marks=pytest.mark.slow),
        pytest.param("tensor_parallel", [], 2, marks=pytest.mark.slow),
    ],
)
def test_a_program_computes_on_gpus_what_it_does_on_cpus(launch, tmp_path, name, arguments, workers):
    seen = {}
    for hardware in ("sim_dgx", "sim_ethernet"):
        given = [argument.format(tmp_path / hardware) for argument in arguments]
        seen[hardware] = numbers(launch(PROGRAMS / f"{name}.py", *given, hardware=hardware, workers=workers))
    assert len(seen["sim_dgx"]) >= 3
    for on_gpu, on_cpu in zip(seen["sim_dgx"], seen["sim_ethernet"], strict=True):
        assert on_gpu[:-1] == on_cpu[:-1]
        assert on_gpu[-1] == pytest.approx(on_cpu[-1], rel=1e-12)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("dtype", ["float16", "bfloat16"])
def test_a_program_trains_in_half_precision(launch, dtype):
    losses = [line[-1] for line in numbers(launch(PROGRAMS / "gpt.py", dtype, "20"))]
    assert len(losses) == 20 and losses[-1] < 0.8 * losses[0]


@pytest.mark.slow
def test_each_rank_sees_its_own_gpu_with_a_virtual_local_rank(launch, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "7")  # of this machine
    script = """
        import os, torch, torch.distributed as dist
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
        dist.init_process_group("nccl")
        dist.all_reduce(total := torch.ones(1, device="cuda"))
        print(os.environ["CUDA_VISIBLE_DEVICES"], torch.cuda.device_count(), total.item())
    """
    assert sorted(launch(script, options=["--virtual-local-rank"])) == ["[rank0] 0 1 2.0", "[rank1] 1 1 2.0"]
    assert sorted(launch(script)) == ["[rank0] 0,1 2 2.0", "[rank1] 0,1 2 2.0"]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
def test_a_program_with_loader_processes_saves_and_evaluates(launch, tmp_path):
    lines = launch(PROGRAMS / "snapshots.py", tmp_path / "snapshot.pt")
    losses = {line.split()[1]: float(line.split()[2]) for line in lines if line.startswith("[rank0]")}
    assert losses["trained"] < 0.5 * losses["began"] and losses["evaluated"] < losses["began"]
    assert torch.load(tmp_path / "snapshot.pt", map_location="cpu")["epoch"] == 2


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@needs("accelerate")
def test_accelerate_takes_the_gpus(launch):
    lines = launch(PROGRAMS / "accelerated.py")
    assert lines[0].split()[1:3] == ["cuda:0", "2"] and len({line.split()[-1] for line in lines}) == 1


def test_gpu_properties_match_the_hardware_file(launch):
    lines = launch(
        """
        import torch
        print(torch.cuda.get_device_name(), torch.cuda.device_count(), torch.cuda.get_device_capability())
        print(torch.cuda.get_device_properties(0).total_memory, torch.cuda.mem_get_info()[1])
        weights = torch.ones(1000, device="cuda")
        more = torch.ones(3000, device="cuda").double()
        print(torch.cuda.memory_allocated(), weights.device, weights.untyped_storage().device, weights.is_cuda)
        del more
        print(torch.cuda.memory_allocated(), torch.cuda.max_memory_allocated())
        try:
            torch.empty(2**28, device="cuda")
        except torch.cuda.OutOfMemoryError as error:
            print(error)
        """,
        workers=1,
        options=["hardware.compute.memory_bytes=1e9", "hardware.compute.gpu.name=mine"],
    )
    said = [line.removeprefix("[rank0] ") for line in lines]
    assert said[:2] == ["mine 1 (9, 0)", "1000000000 1000000000"]
    assert said[2:4] == [f"{4096 + 24064} cuda:0 cuda:0 True", f"4096 {4096 + 24064 + 12288}"]  # blocks of 512 bytes
    assert said[4].startswith("CUDA out of memory. Tried to allocate 1024.00 MiB. GPU 0 has a total capacity of 953.67")


@pytest.mark.slow
def test_gpu_host_and_copies_are_all_timed(launch):
    lines = launch(
        """
        import time, torch
        torch.cuda.set_device(0)
        def seconds(work, synchronize=True):
            torch.cuda.synchronize()
            begun = time.perf_counter()
            work()
            if synchronize:
                torch.cuda.synchronize()
            return time.perf_counter() - begun
        host = torch.zeros(2**22)
        pinned, gpu = host.pin_memory(), host.cuda()
        for work in (
            lambda: gpu.add_(1), lambda: host.add_(1), lambda: host.cuda(), lambda: pinned.cuda(non_blocking=True),
            lambda: gpu.cpu(), lambda: gpu.sum().item(),
        ):
            print(seconds(work), seconds(work, synchronize=False))
        begin, end = (torch.cuda.Event(enable_timing=True) for _ in range(2))
        with torch.cuda.stream(torch.cuda.Stream()):
            begin.record()
            gpu.mul_(2)
            end.record()
        end.synchronize()
        print(begin.elapsed_time(end) / 1e3, 0)
        """,
        workers=1,
    )
    (add, add_issued), (on_host, _), (up, up_issued), (pinned, pinned_issued), (down, down_issued), (read, _), event = (
        map(float, line.split()[1:]) for line in lines
    )
    launch_s, kernel_s, size_bytes = 1.1e-5, 1.7e-6, 2**24
    assert add == pytest.approx(launch_s + kernel_s + 2 * size_bytes / 2.97e12)  # numbers of h100.yaml
    assert [add_issued, pinned_issued] == pytest.approx([launch_s] * 2)
    assert on_host == pytest.approx(launch_s + 2 * size_bytes / 1.41e10)
    assert [up, up_issued, down, down_issued] == pytest.approx([launch_s + kernel_s + size_bytes / 2.2e10] * 4)
    assert pinned == pytest.approx(launch_s + kernel_s + size_bytes / 5.5e10)
    assert read == pytest.approx(2 * launch_s + kernel_s)  # the sum has ended before the reading is issued
    assert next(event) == pytest.approx(launch_s + kernel_s + 2 * size_bytes / 2.97e12)  # it was idle


IDIOMS = """
    import copy, io, os
    import torch
    import torch.distributed as dist
    from torch import nn
    rank = int(os.environ["LOCAL_RANK"])
    device = torch.device("cuda", rank)
    torch.cuda.set_device(device)
    dist.init_process_group("nccl", device_id=device)

    def same(name, here, there):
        assert here.is_cuda, name
        torch.testing.assert_close(here.cpu(), there, rtol=1e-12, atol=1e-12, msg=lambda text: f"{name}: {text}")

    torch.manual_seed(0)
    x = torch.randn(6, 4, 5, dtype=torch.float64)
    for layer in (nn.LSTM(5, 3, 2), nn.GRU(5, 3), nn.MultiheadAttention(5, 1), nn.LayerNorm(5), nn.Conv1d(4, 2, 3)):
        layer.double()
        twin = copy.deepcopy(layer).cuda()
        results = []
        for each, data in ((twin, x.cuda()), (layer, x.clone())):
            data = data.requires_grad_()
            output = each(data, data, data) if isinstance(each, nn.MultiheadAttention) else each(data)
            output = output[0] if isinstance(output, tuple) else output
            output.square().sum().backward()
            results.append([output.detach(), data.grad, *(weight.grad for weight in each.parameters())])
        for here, there in zip(*results, strict=True):
            same(type(layer).__name__, here, there)

    torch.manual_seed(1)
    batches = torch.randn(2, 8, 3, dtype=torch.float64)
    whole = batches.reshape(-1, 3).clone().requires_grad_()
    local = batches[rank].cuda().requires_grad_()
    norm, joint = nn.BatchNorm1d(3).double(), nn.SyncBatchNorm(3).double().cuda()
    norm(whole).pow(3).sum().backward()
    joint(local).pow(3).sum().backward()
    same("SyncBatchNorm", local.grad, whole.grad.view(2, 8, 3)[rank])
    same("SyncBatchNorm", joint.running_var, norm.running_var)

    file = io.BytesIO()
    torch.save({"x": x.cuda()}, file)
    file.seek(0)
    same("load", torch.load(file)["x"], x)
    file.seek(0)
    assert torch.load(file, map_location="cpu")["x"].device.type == "cpu"
    same("view", x.cuda().transpose(0, 1)[1:], x.transpose(0, 1)[1:])
    same("index", x.cuda()[torch.tensor([1, 2])], x[[1, 2]])
    same("conj", torch.view_as_real((1j * x.cuda()).conj().transpose(0, 1).resolve_conj()),
         torch.view_as_real((1j * x).conj().transpose(0, 1).resolve_conj()))
    out = torch.empty(0, dtype=torch.float64, device="cuda")
    torch.add(x.cuda(), 1, out=out)
    same("out", out, x + 1)
    sums = torch.full((3,), float(rank + 1), device="cuda")
    dist.all_reduce(sums)
    objects = [None, None]
    dist.all_gather_object(objects, {"rank": rank})
    assert objects == [{"rank": 0}, {"rank": 1}] and sums.tolist() == [3.0] * 3

    for mistake in (
        lambda: x.cuda() + x, lambda: x.cuda().numpy(), lambda: torch.cuda.set_device(7),
        lambda: torch.cuda.CUDAGraph(), lambda: x.cuda().to_sparse(), lambda: x.cuda().__dlpack__(),
    ):
        try:
            mistake()
        except Exception as error:
            print(str(error).splitlines()[0])
"""


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
def test_common_operations_on_gpu_tensors_work(launch):
    lines = launch(IDIOMS)
    assert [line.removeprefix("[rank1] ") for line in lines if line.startswith("[rank1]")] == [
        "Expected all tensors to be on the same device, but found at least two devices, cuda:1 and cpu! (when checking "
        "arguments of aten::add)",
        "can't convert cuda:1 device type tensor to numpy. Use Tensor.cpu() to copy the tensor to host memory first.",
        "CUDA error: invalid device ordinal (cuda:7, and this rank sees 2)",
        "torch.cuda.CUDAGraph is not supported on a simulated GPU: run without CUDA graphs",
        "sparse tensors cannot lie on a simulated GPU: move the tensor to the CPU first, with .cpu()",
        "dlpack is not supported on a simulated GPU: copy the tensor to the CPU first, with .cpu()",
    ]


@pytest.mark.filterwarnings("ignore")  # of a barrier that is given no device
def test_calls_that_nccl_refuses_are_refused(launch):
    lines = launch("""
        import torch, torch.distributed as dist
        dist.init_process_group("nccl")
        rank, x = dist.get_rank(), torch.ones(2)
        torch.cuda.set_device(rank)
        def fails(call):
            try:
                call()
            except Exception as error:
                print(type(error).__name__, error)
        fails(lambda: dist.all_reduce(x))
        fails(lambda: dist.recv(x.cuda()))
        fails(lambda: dist.send(x.cuda(), 1 - rank, tag=3))
        dist.barrier()
        if rank == 1:
            fails(lambda: dist.all_reduce(x.to("cuda:0")))
        dist.all_reduce(y := x.cuda())
        dist.all_reduce(x, group=dist.new_group(backend="gloo"))
        print(y.tolist(), x.tolist())
    """)
    said = [line.removeprefix("[rank1] ") for line in lines if line.startswith("[rank1]")]
    assert [line.partition(":")[0] for line in said[:4]] == [
        "RuntimeError all_reduce",
        "NotImplementedError ProcessGroupNCCL does not support recvAnysource",
        "ValueError send with tag 3",
        "DistBackendError ncclInvalidUsage",
    ]
    assert "ranks 0 and 1 both use cuda:0" in said[3] and said[4:] == ["[2.0, 2.0] [2.0, 2.0]"]


@pytest.mark.slow
def test_spawn_calls_the_function_once_in_each_rank(launch):
    script = """
        import torch, torch.distributed as dist, torch.multiprocessing as mp
        def train(rank, size):
            dist.init_process_group("nccl", rank=rank, world_size=size)
            print(rank, torch.ones(2, device=rank).device)
        if __name__ == "__main__":
            mp.spawn(train, args=(torch.cuda.device_count(),), nprocs=torch.cuda.device_count())
    """
    assert launch(script) == ["[rank0] 0 cuda:0", "[rank1] 1 cuda:1"]


@pytest.mark.slow
def test_a_script_without_cuda_calls_is_timed_on_the_accelerator(launch):
    script = """
        import time, torch
        x = torch.ones(2**20)
        x.add_(1)
        x.tolist()
        print(time.perf_counter(), torch._C._get_accelerator())
    """
    ((_, seconds, kind),) = (line.split() for line in launch(script, workers=1))
    assert float(seconds) == pytest.approx(2 * 1.1e-5 + 1.7e-6 + 2 * 2**22 / 2.97e12) and kind == "cpu"


def test_a_script_that_asks_for_gpus_ends_if_they_cannot_be_simulated(launch, monkeypatch):
    monkeypatch.setattr(library, "_load_once", lambda: library.NoGpus("there is no g++"))
    script = "import torch; print(torch.cuda.is_available())"
    assert "there is no g++" in launch(script, workers=1, fails=True)
    assert launch(script, workers=1, options=["hardware.compute.gpu=null"]) == ["[rank0] False"]


def test_a_missing_compiler_is_named(monkeypatch, tmp_path):
    monkeypatch.setenv("CXX", "no-such-compiler")
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    with pytest.raises(library.NoGpus, match="need a C\\+\\+ compiler"):
        library._compile_sources()
