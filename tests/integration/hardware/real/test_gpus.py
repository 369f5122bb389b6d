"""CUDA devices as hardware: what is refused and planned without one, and on one what runs and is measured."""

import time
from dataclasses import replace
from threading import Thread
from types import SimpleNamespace

import numpy as np
import pytest
import torch
import torch.distributed as dist
from composed import execution, options, setup
from patience import PATIENCE_S
from pretended_gpus import show_gpus

from algorithms.parts.mixing.matrices import begin_messages
from hardware.base import Execution, WorkerReport
from hardware.real.backend import metered_group, staging
from hardware.real.backend.libraries import Connections, request_early_connections
from hardware.real.backend.metered_group import init_metered_group
from hardware.real.cores import cuda, nccl_memory
from hardware.real.cores.segment import Segment
from hardware.real.gpus import Gpus
from hardware.real.timing import stopwatch
from hardware.real.timing.breakdown import Ledger, break_down
from hardware.real.timing.host_clock import HostClock
from hardware.real.timing.meter import ASIDE, BLOCKED, NEVER, CommunicationMeter
from hardware.real.timing.stopwatch import SettledStopwatch, StreamStopwatch
from hardware.real.workers.fork_server import start_fork_server
from harness.environment import install_torch
from harness.environment.install_torch import FoundGpu, NvidiaDriver
from harness.errors import UserError
from harness.records.metrics import summarise

MLP = ["problem=digits_mlp", "problem.dtype=float64", "budget.epochs=0.5", "budget.observations=3", "tracking=none"]
STEP = "algorithm.learning_rate=0.1"
CPU = torch.device("cpu")
TWO_GPUS = pytest.mark.skipif(torch.cuda.device_count() < 2, reason="needs 2 GPUs")


@pytest.fixture
def machine(monkeypatch):
    """Pretends that this machine has so many devices."""

    def pretend(count, nccl=True, shared_bytes=2**30):
        monkeypatch.setattr(cuda, "devices", lambda: [cuda.CudaDevice("Pretended", 2**30, "9.0")] * count)
        monkeypatch.setattr(cuda, "has_nccl", lambda: nccl)
        monkeypatch.setattr(nccl_memory, "read_free_bytes", lambda: shared_bytes)

    return pretend


def gpus(workers, backend="nccl"):
    return Gpus(workers, backend, intra_op_threads=1, timeout_s=PATIENCE_S)


@pytest.mark.parametrize(
    ("count", "nccl", "workers", "backend", "sentence"),
    [
        (2, True, 3, "nccl", r"hardware.num_workers.*2.*gloo.*3"),
        (2, False, 2, "nccl", r"hardware.backend=nccl.*NCCL.*hardware.backend=gloo"),
    ],
)
def test_missing_gpus_are_refused(machine, count, nccl, workers, backend, sentence):
    machine(count, nccl)
    with pytest.raises(UserError, match=sentence):
        gpus(workers, backend).check()


def test_a_small_dev_shm_is_noted_only_if_nccl_connects_gpus(machine):
    machine(2, shared_bytes=64 * 2**20)
    (notice,) = gpus(2).check()
    assert all(words in notice for words in ("hardware.backend=nccl", "/dev/shm", "64 MiB", "--shm-size=1g"))
    assert gpus(1).check() == gpus(2, "gloo").check() == []
    machine(2, shared_bytes=2**30 - 4096)
    assert gpus(2).check() == []


def test_a_machine_without_a_gpu_is_refused_before_data_is_loaded(machine, monkeypatch):
    machine(0, True)
    monkeypatch.setattr("harness.problems.built_in.mlp.DigitsMLP.num_samples", None)
    with pytest.raises(UserError, match=r"hardware=gpus.*CUDA.*hardware=sim_dgx"):
        setup("algorithm=fsdp", "problem=digits_mlp", "hardware=gpus", "tracking=none")


H100, V100 = FoundGpu("H100", 90), FoundGpu("V100", 70)


@pytest.mark.parametrize(
    ("built_for", "driver", "visible", "sentence"),
    [
        ("13.0", None, None, r"there is no NVIDIA driver"),
        (None, NvidiaDriver((13, 0), (H100,)), None, r"built without CUDA.*TORCH=cu132"),
        ("13.0", NvidiaDriver((12, 4), (H100,)), None, r"CUDA 13.0.*driver for CUDA 12.4.*TORCH=cu126.*whl/cu126"),
        ("13.0", NvidiaDriver((11, 4), (V100,)), None, r"CUDA 13.0.*update the driver to 525"),
        ("12.6", NvidiaDriver((12, 4)), "9", r"no GPU with CUDA_VISIBLE_DEVICES='9'"),
        ("12.6", NvidiaDriver((13, 0)), None, r"the driver shows no GPU: "),
        ("13.0", NvidiaDriver((13, 0), (H100,)), None, r"cannot initialize CUDA"),
    ],
)
def test_the_refusal_says_why_torch_sees_no_device(machine, monkeypatch, built_for, driver, visible, sentence):
    machine(0)
    monkeypatch.setattr(torch.version, "cuda", built_for)
    monkeypatch.setattr(install_torch, "find_driver", lambda: driver)
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    if visible:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    with pytest.raises(UserError, match=sentence):
        gpus(1).check_there()


def test_a_build_without_kernels_for_a_device_in_use_is_refused(monkeypatch):
    seen = [cuda.CudaDevice("GPU", 2**30, capability) for capability in ("8.9", "9.0", "13.0", "7.0")]
    monkeypatch.setattr(cuda, "devices", lambda: seen)
    monkeypatch.setattr(torch.version, "cuda", "13.0")
    monkeypatch.setattr(torch.cuda, "get_arch_list", lambda: ["sm_75", "sm_86", "sm_90a", "compute_120"])
    monkeypatch.setattr(install_torch, "find_driver", lambda: NvidiaDriver((13, 0)))
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    gpus(3).check_there()
    with pytest.raises(UserError, match=r"no kernels for GPU \(compute capability 7.0\).*TORCH=cu126"):
        gpus(4).check_there()


def test_a_backend_other_than_nccl_and_gloo_is_refused():
    with pytest.raises(UserError, match=r"backend.*nccl.*gloo.*'mpi'"):
        gpus(1, "mpi")


def test_a_server_gets_a_gpu_of_its_own_or_shares_one_over_gloo(machine):
    machine(3)
    chosen = (*MLP, "algorithm=parameter_server", "hardware=gpus")
    own, shared = setup(*chosen).machine, setup(*chosen, "hardware.num_workers=3").machine
    assert (own._crew.devices, own._crew.backend) == ([0, 1, 2], "nccl")
    assert (shared._crew.devices, shared._crew.backend) == ([0, 1, 2, 0], "gloo")
    assert "3 workers and 1 server share 3" in shared.check(1)[0]


def test_workers_share_devices_round_robin_with_a_note(machine):
    machine(2)
    hardware = gpus(5, "gloo")
    (notice,) = hardware.check()
    assert notice.startswith("hardware.num_workers=5: 5 workers share 2 CUDA devices")
    assert hardware._crew.devices == [0, 1, 0, 1, 0]
    assert [hardware._crew.device(rank).index for rank in range(3)] == [0, 1, 0]
    assert [device["workers"] for device in hardware._collect_facts()["devices"]] == [[0, 2, 4], [1, 3]]


def test_there_are_as_many_workers_as_devices(machine):
    machine(3)
    assert (gpus(None).workers_offered, gpus(None).check()) == (3, [])


@pytest.mark.parametrize("name", ["digits_mlp", "least_squares", "matrix_completion"])
def test_all_data_that_a_loss_reads_move_to_the_device(name):
    """Tensors of two devices do not mix, and `meta` is one that every machine has."""
    small = ["problem.synthetic_users=50", "problem.synthetic_items=40", "problem.synthetic_ratings=900"]
    small = small if name == "matrix_completion" else []
    problem, meta = setup(f"problem={name}", *small, "tracking=none").problem, torch.device("meta")
    loss = problem.to(meta).loss(problem.build_model(meta, 0), torch.arange(4, dtype=torch.int32, device=meta))
    assert loss.device == meta
    assert problem.loss(problem.build_model(CPU, 0), torch.arange(4)).device == CPU  # it is as it was


@pytest.mark.parametrize("name", [name for name in options("problem") if name in ("logistic_regression", "svm")])
def test_sparse_rows_move_to_the_device(name):
    problem = setup(f"problem={name}", "problem.synthetic_samples=50", "tracking=none").problem
    moved = problem.to(torch.device("meta"))
    assert {part.device.type for part in (moved.rows.indptr, moved.rows.values, moved.labels)} == {"meta"}
    assert problem.rows.indptr.device == CPU


class Device:
    """Executes what it is given in order, at times of its own."""

    def __init__(self):
        self.end_s = 0.0  # of what it was given so far
        self.now_s = 0.0  # how far it has come

    def compute(self, seconds):
        self.end_s += seconds

    def record(self):
        return SimpleNamespace(at_s=self.end_s, query=lambda at_s=self.end_s: at_s <= self.now_s, elapsed_time=None)

    def settle(self):
        self.now_s = self.end_s


def stream_stopwatch(device):
    def record():
        event = device.record()
        event.elapsed_time = lambda end: (end.at_s - event.at_s) * 1e3
        return event

    return StreamStopwatch(record, device.settle)


def test_a_stream_stopwatch_records_when_the_device_reaches_each_mark():
    device = Device()
    begin_s = time.perf_counter()
    watch = stream_stopwatch(device)
    end_s = time.perf_counter()
    notes = [watch.now()]
    for seconds in (10.0, 5.0):
        device.compute(seconds)
        notes.append(watch.now())
    assert device.now_s == 0  # nobody has waited for it
    times = watch.seconds(np.array([*notes, NEVER, ASIDE]))
    assert begin_s <= times[0] <= end_s
    assert times[1:3] - times[0] == pytest.approx([10.0, 15.0])
    assert np.isnan(times[3]) and times[4] == ASIDE


def test_a_stream_stopwatch_resolves_its_pending_events_during_the_run(monkeypatch):
    monkeypatch.setattr(stopwatch, "MAX_PENDING", 4)
    device = Device()
    watch = stream_stopwatch(device)
    notes = []
    for step in range(40):
        device.compute(1.0)
        notes.append(watch.now())
        if step == 20:
            device.settle()
    assert len(watch._pending) < 40
    assert np.diff(watch.seconds(np.array(notes))) == pytest.approx(np.ones(39))


def test_a_wait_in_a_backward_thread_counts_as_the_workers_wait(monkeypatch):
    meter, log = CommunicationMeter(), metered_group.Log()
    places = [meter.start(log, 0) for _ in range(2)]

    def elsewhere(place):
        thread = Thread(target=meter.finish, args=(log, place, 1.0))
        thread.start()
        thread.join()

    elsewhere(places[0])
    monkeypatch.setattr(torch._C, "_current_graph_task_id", lambda: 7)
    elsewhere(places[1])
    assert log.table()[:, BLOCKED].tolist() == [ASIDE, 1.0]


def test_the_time_of_a_stream_is_split_into_compute_communication_and_idling():
    """Two devices all-reduce after 1 s and 3 s, in 2 s, and compute 1 s more; hosts have issued all at once."""
    ledgers, start_s = [], time.perf_counter()
    for computing_s in (1.0, 3.0):
        device = Device()
        meter = CommunicationMeter(stream_stopwatch(device))
        log = meter.collectives.setdefault("0", metered_group.Log())
        device.compute(computing_s)
        place = meter.start(log, 8)
        device.end_s = 3.0 + 2.0
        meter.finish(log, place, log.times[place])
        device.compute(1.0)
        table = meter.stopwatch.seconds(log.table())
        ledgers.append(Ledger(start_s + 6.0, np.inf, [], {"0": table}, np.zeros((0, 4)), np.zeros((0, 2)), 8, None, 99))
    early, late = break_down(ledgers, start_s, [1.0, 0.0]).workers
    within = {"abs": 0.05}  # of host seconds that passed between the makings of the two
    assert (early.compute_s, early.idle_s, early.comm_s) == pytest.approx((2, 2, 2), **within)
    assert (late.compute_s, late.idle_s, late.comm_s) == pytest.approx((4, 0, 2), **within)
    assert early.device_peak_bytes == 99


def test_connecting_inside_a_pause_is_not_subtracted_twice():
    clock = HostClock(0.0)
    for _ in range(2):
        with clock.paused(), clock.paused():
            pass
    assert len(clock.pauses) == 2


def test_a_settled_stopwatch_synchronizes_the_device_before_reading_the_clock():
    waited = []
    watch = SettledStopwatch(lambda: waited.append(time.perf_counter()))
    assert watch.now() >= waited[0]


def test_host_staging_copies_back_only_written_tensors():
    outputs, inputs = [[torch.zeros(2), torch.zeros(2)]], [torch.ones(2)]
    staged = staging.Staging((outputs, inputs, "options"))
    copies, given, other = staged.arguments
    copies[0][1].fill_(7.0)
    given[0].fill_(8.0)
    assert [each.tolist() for each in staged.give_back()] == [[0, 0], [7, 7]]
    assert (outputs[0][1].tolist(), inputs[0].tolist(), other) == ([7, 7], [1, 1], "options")


def operations(rank, segment, ranks, place, backend):
    """Every collective, and messages on each route; an exit code other than 0 if one is wrong."""
    if backend == "pretended":
        backend = "nccl"
        show_gpus()
    device = torch.device(place.format(rank=rank))
    if device.type == "cuda":
        torch.cuda.set_device(device)
    store = dist.FileStore(f"/proc/self/fd/{segment.fd}", ranks)
    meter = init_metered_group(store, rank, ranks, 60.0, device, backend, connections=Connections({(0, 1)}))
    group = dist.distributed_c10d._get_default_group()
    group._on_gpu = group._messages._on_gpu = True  # so that tensors of the CPU are staged too
    each = [torch.tensor([1.0, 2.0], device=device) + 10 * other for other in range(ranks)]
    own, total = each[rank], torch.stack(each).sum(0)
    dist.all_reduce(summed := own.clone())
    work = dist.all_reduce(later := own.clone(), async_op=True)
    work.wait()
    dist.broadcast(sent := own.clone(), ranks - 1)
    dist.all_gather(gathered := [torch.zeros_like(own) for _ in each], own)
    dist.all_gather_single(flat := own.new_zeros(2 * ranks), own)
    dist.reduce_scatter_single(part := own.new_zeros(1), own.repeat(ranks)[:ranks])
    dist.barrier()
    parallel = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1, bias=False, device=device))
    parallel(own).sum().backward()
    right = [
        (summed, total), (later, total), (sent, each[-1]), (torch.stack(gathered), torch.stack(each)),
        (flat, torch.cat(each)), (part, total.repeat(ranks)[rank : rank + 1]),
        (next(parallel.parameters()).grad[0], total / ranks),
    ]  # fmt: skip
    dist.all_reduce(on_cpu := torch.ones(1))
    right.append((on_cpu, torch.full((1,), float(ranks))))
    if ranks > 1:
        large = own.repeat(2**22 if backend == "nccl" else 1)  # more than NCCL buffers
        heard, single, host_bytes = torch.zeros_like(large), own.clone(), meter.host_bytes
        for work in begin_messages({1 - rank: large}, {1 - rank: heard}):
            work.wait()
        (dist.recv if rank else dist.send)(single, 1 - rank)
        assert (meter.host_bytes == host_bytes) == (backend == "nccl")
        right += [(heard[-2:], each[1 - rank]), (single, each[0])]
        if rank == 0:
            source = dist.recv(first := torch.zeros_like(own), tag=1)
            right.append((first, each[source]))
        else:
            dist.send(own, 0, tag=1)
    assert all(torch.equal(found, wanted) for found, wanted in right), right
    for log in (*meter.collectives.values(), meter.messages):
        table = meter.stopwatch.seconds(log.table())
        waited = table[~np.isnan(table[:, 2])]
        assert (np.diff(waited[:, :3]) >= 0).all(), table  # called, then blocked, then released
    dist.destroy_process_group()


@pytest.mark.parametrize(
    ("ranks", "place", "backend"),
    [
        (2, "cpu", "gloo"),
        pytest.param(2, "cuda:0", "gloo", marks=pytest.mark.gpu),
        pytest.param(1, "cuda:0", "nccl", marks=pytest.mark.gpu),
        pytest.param(2, "cuda:{rank}", "nccl", marks=[pytest.mark.gpu, TWO_GPUS]),
        (2, "cuda:{rank}", "pretended"),
    ],
)
def test_every_collective_on_gpus_gives_the_right_values_and_is_metered(ranks, place, backend):
    context, segment = start_fork_server([]), Segment()
    processes = [
        context.Process(target=operations, args=(rank, segment, ranks, place, backend)) for rank in range(ranks)
    ]
    for process in processes:
        process.start()
    for process in processes:
        process.join(PATIENCE_S)
        process.kill()
    for process in processes:
        process.join()
    assert [process.exitcode for process in processes] == [0] * ranks
    for process in processes:
        process.close()


def run(hardware, algorithm, *overrides):
    done = execution(*MLP, STEP, f"hardware={hardware}", f"algorithm={algorithm}", *overrides)
    assert done.failure is None
    return done


def parameters(done):
    return torch.stack([observation.parameters for observation in done.observations])


def test_the_summary_has_the_peak_memory_of_the_devices():
    worker = WorkerReport(0, finish_s=1.0, compute_s=1.0, comm_s=0.0, idle_s=0.0, sent_bytes=0)
    rows = [{"time/run_s": 1.0, "progress/sample": 1, "progress/update": 1}]
    for peaks, expected in (((None, None), None), ((5, 7), 7)):
        done = Execution(workers=[replace(worker, device_peak_bytes=peak) for peak in peaks])
        assert summarise(done, rows, 1, 2, None).get("mem/device_peak_bytes_max") == expected


@pytest.mark.gpu
@pytest.mark.parametrize("backend", ["nccl", "gloo"])
@pytest.mark.parametrize("algorithm", ["sgd", "all_reduce"])
def test_one_gpu_gives_the_same_result_as_the_cpu(algorithm, backend):
    """To rtol 1e-12: sums are in another order, exponentials and logarithms another library's."""
    chosen = (algorithm, "algorithm.batch_size=24", "hardware.num_workers=1")
    device, host = run("gpus", *chosen, f"hardware.backend={backend}"), run("cpu", *chosen)
    torch.testing.assert_close(parameters(device), parameters(host), rtol=1e-12, atol=1e-12)


@pytest.mark.gpu
def test_two_workers_on_one_gpu_give_the_same_result_as_the_cpu():
    chosen = ("all_reduce", "algorithm.batch_size=12", "hardware.num_workers=2")
    device, host = run("gpus", *chosen, "hardware.backend=gloo"), run("cpu", *chosen)
    torch.testing.assert_close(parameters(device), parameters(host), rtol=1e-12, atol=1e-12)


@pytest.mark.gpu
@pytest.mark.parametrize(("workers", "backend"), [(1, "nccl"), (2, "gloo")])
def test_a_gpu_run_accounts_for_its_time_and_memory(workers, backend):
    done = run("gpus", "all_reduce", f"hardware.num_workers={workers}", f"hardware.backend={backend}")
    rows = [{"time/run_s": done.run_s, "progress/sample": 1, "progress/update": 1}]
    summary = summarise(done, rows, 1, workers, None)
    assert sum(summary[f"perf/{part}_frac"] for part in ("compute", "comm", "idle", "other")) == pytest.approx(1)
    assert 0 < summary["perf/compute_frac"] < 1 and summary["perf/comm_frac"] > 0
    assert summary["mem/device_peak_bytes_max"] > 3 * done.observations[0].parameters.nbytes
    assert done.facts["devices"][0]["workers"] == list(range(workers))
    assert {"cuda", "driver", "backend"} <= set(done.facts)


@pytest.mark.gpu
def test_a_stream_stopwatch_times_a_real_cuda_stream():
    """Of 20 ms asleep; another clock says how long that is."""
    device = torch.device("cuda", 0)
    watch = stopwatch.stopwatch_of(device, "nccl")
    torch.cuda._sleep(1000)
    torch.cuda.synchronize()
    begin, end = (torch.cuda.Event(enable_timing=True) for _ in range(2))
    begin_s, first = time.perf_counter(), watch.now()
    begin.record()
    torch.cuda._sleep(40_000_000)
    end.record()
    second, issued_s = watch.now(), time.perf_counter()
    times = watch.seconds(np.array([first, second]))
    end_s = time.perf_counter()
    slack_s = 1e-3  # the host's way to the device and back, and its clock's error
    assert begin_s - slack_s <= times[0] and times[1] <= end_s + slack_s
    assert times[1] - times[0] == pytest.approx(begin.elapsed_time(end) * 1e-3, abs=slack_s)
    assert issued_s < times[1]  # the host did not wait


@pytest.mark.parametrize(
    ("variable", "line", "expected"),
    [(None, "#NCCL_RUNTIME_CONNECT=1", "0"), ("1", "", "1"), (None, "NCCL_RUNTIME_CONNECT=1", None)],
)
def test_nccl_connects_before_the_clock_unless_the_user_has_chosen(monkeypatch, tmp_path, variable, line, expected):
    file = tmp_path / "nccl.conf"
    file.write_text(f"NCCL_DEBUG=WARN\n{line}\n")
    environment = {"NCCL_CONF_FILE": str(file)} | ({"NCCL_RUNTIME_CONNECT": variable} if variable else {})
    monkeypatch.setattr("os.environ", environment)
    request_early_connections()
    assert environment.get("NCCL_RUNTIME_CONNECT") == expected
