"""Run a script under torchrun on this machine, show its output, and return what its ranks have recorded.

With `hardware.pinning=true` the ranks run like the workers on which `sim_here` is calibrated: they are pinned to cores,
gloo's threads do not preempt them, and the allocator keeps freed memory. If a script ends with `os._exit`, its time
cannot be divided into computing, communication and idling.
"""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict
from pathlib import Path

from hardware.base import Hardware
from hardware.launcher.common.attempt import ScriptAttempt
from hardware.launcher.common.guard import guarded
from hardware.launcher.common.memory_guard import PREDICT_SIMULATED, MemoryGuard
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.common.output import CapturedOutput
from hardware.launcher.real.files import ScriptJob, read_attempts
from hardware.real.cores import cuda, simd
from hardware.real.cores.idle_cores import put_idle_cores_first
from hardware.real.gpus import Gpus
from hardware.real.machine import RealMachine
from harness.environment import torch_private
from harness.environment.limits import allow_files_for
from harness.environment.sizes import PROCESSES, check_on_cores
from harness.errors import TwinclockError, UserError, WorkerFailed, require
from twinclock_imports.shared_names import BEGIN

LOOK_S = 0.25  # the time between two checks of the ranks' output and of the free memory
_MIN_RANKS = 64  # --log-rank all covers at least this many ranks, since the script may start more than torchrun does
_AGENT = Path(__file__).with_name("agent.py")  # runs torchrun, and sets the following flags in place of the user's
_RENDEZVOUS_FLAGS = ("--standalone", "--rdzv-backend", "--rdzv-endpoint", "--master-addr", "--master-port")
# Each rank runs this with `python -c`. It drops the working directory from the path, and `BEGIN` finds our packages.
_RANK_CODE = f"import sys; del sys.path[0]; {BEGIN}; from hardware.launcher.real.rank import main; main()"


def check(hardware: Hardware, options: LaunchOptions) -> list[str]:
    """Refuse what cannot run under torchrun here, and return notes about the rest.

    Raises:
        UserError: naming the setting and what would work.
    """
    if type(hardware) not in (RealMachine, Gpus):
        fix = "choose cpu, gpus or simulated hardware such as sim_dgx"
        raise UserError(f"--hardware {options.hardware} cannot run a script: {fix}")
    if options.fake:
        raise UserError(f"--fake predicts, and --hardware {options.hardware} is real: choose sim_dgx or sim_here")
    rule = f"must be 1 with --hardware {options.hardware}, which is this machine (simulated hardware has more nodes)"
    require((options.num_nodes or 1) == 1, "--nnodes", rule, options.num_nodes)
    torch_private.require("a script under torchrun")
    hardware.check_there()
    check_on_cores(PROCESSES, hardware.workers_offered, "--nproc-per-node", "lower it")
    if isinstance(hardware, RealMachine):
        rule = "must be first_touch for a script, which allocates its memory itself"
        require(hardware.memory_policy == "first_touch", "hardware.memory_policy", rule, hardware.memory_policy)
        rule = "must be {} for a script on real hardware, whose ranks cannot be slowed down (simulated ones can)"
        require(not hardware.stragglers, "hardware.stragglers", rule, hardware.stragglers)
        rule = "must be gloo for a script, which creates torch's own process groups"
        require(hardware.transport != "shared_memory", "hardware.transport", rule, hardware.transport)
    return hardware.check()


def execute(hardware: Hardware, options: LaunchOptions) -> list[ScriptAttempt]:
    """Run a script that `check` has accepted, and return its attempts; the last one has the failure of the run."""
    assert isinstance(hardware, RealMachine | Gpus)
    num_ranks = hardware.workers_offered
    allow_files_for(max(num_ranks, _MIN_RANKS))
    with tempfile.TemporaryDirectory(prefix="twinclock-") as name, ExitStack() as stack:
        folder = Path(name)
        streams = (sys.stdout, sys.stderr)
        outputs = {}
        for rank in options.shown(max(num_ranks, _MIN_RANKS)):
            outputs[rank] = [stack.enter_context(closing(CapturedOutput(rank, stream))) for stream in streams]
        paths = {rank: (out.path, errors.path) for rank, (out, errors) in outputs.items()}
        cpus = _choose_cpus(hardware)
        ScriptJob(options, paths, cpus, everywhere=os.sched_getaffinity(0)).write(folder)
        all_outputs = [output for pair in outputs.values() for output in pair]
        status, stop_reason = _run_torchrun(hardware, options, folder, all_outputs)
        log = (folder / "log").read_text("utf-8", "replace")
        attempts = read_attempts(folder, num_ranks, log) or [ScriptAttempt()]
    last = attempts[-1]
    last.failure = stop_reason or last.failure
    if status and last.failure is None:
        reason = next((line for line in reversed(log.splitlines()) if line.strip()), f"exit status {status}")
        last.failure = WorkerFailed(f"torchrun failed: {reason}", log)
    last.facts = {"pinning": cpus}
    if isinstance(hardware, Gpus):
        last.facts |= {"devices": [asdict(device) for device in cuda.devices()[:num_ranks]], **cuda.versions()}
    return attempts


def _choose_cpus(hardware: RealMachine | Gpus) -> list[tuple[int, ...]] | None:
    if not (isinstance(hardware, RealMachine) and hardware.pinning):
        return None
    topology = put_idle_cores_first(hardware.topology)
    seats = topology.seats(hardware.workers_offered, hardware.intra_op_threads, hardware.pin_policy)
    return [seat.cpus for seat in seats]


def _make_environment(hardware: RealMachine | Gpus) -> dict[str, str]:
    """Return torchrun's environment: the user's, with defaults for the network interfaces and the number of threads."""
    threads = {"OMP_NUM_THREADS": str(hardware.intra_op_threads)}
    loopback = socket.if_indextoname(1)  # on Linux, interface 1 is loopback; for NCCL, "=" asks for exactly this name
    variables = {"GLOO_SOCKET_IFNAME": loopback, "NCCL_SOCKET_IFNAME": f"={loopback}", **threads, **os.environ}
    if hardware.intra_op_threads > 1:  # a setting above 1 wins over the user's variable
        variables |= threads
    if isinstance(hardware, RealMachine):
        variables |= simd.environment(hardware.simd)
        variables["CUDA_VISIBLE_DEVICES"] = ""  # or the run would not be one on CPUs
    return variables


def _run_torchrun(
    hardware: RealMachine | Gpus, options: LaunchOptions, folder: Path, outputs: Sequence[CapturedOutput]
) -> tuple[int | None, BaseException | None]:
    """Run torchrun to its end. Return its exit status, and the error or interrupt for which we ended it, or None."""
    user_flags = options.agent.flags
    user_sets_port = any(flag.startswith(("--master-port", "--rdzv-end")) for flag in user_flags)
    port = options.agent.master_port if user_sets_port and not options.agent.is_elastic else 0  # 0 takes any free port
    flags = [f"--rdzv-id={uuid.uuid4()}", *(flag for flag in user_flags if not flag.startswith(_RENDEZVOUS_FLAGS))]
    flags += ["--nnodes=1", f"--nproc-per-node={hardware.workers_offered}"]
    rank_command = ["--no-python", sys.executable, "-u", "-c", _RANK_CODE, str(folder)]
    memory = MemoryGuard(PREDICT_SIMULATED)
    stop_reason: BaseException | None = None
    with guarded() as guard, (folder / "log").open("wb") as log:
        command = [sys.executable, "-P", str(_AGENT), str(port), *flags, *rank_command]
        agent = subprocess.Popen(command, stdout=log, stderr=log, env=_make_environment(hardware), process_group=0)
        os.write(guard, b"%d " % agent.pid)  # `guard` is a pipe to a process that kills torchrun if the launcher dies
        try:
            while not _ends_within(agent, LOOK_S):
                memory.look()  # raises if this machine is running out of memory
                for output in outputs:
                    output.show(last=False)
        except KeyboardInterrupt as interrupt:
            stop_reason = interrupt
            agent.send_signal(signal.SIGINT)  # torchrun passes it on to the ranks, which may save a checkpoint
            with suppress(KeyboardInterrupt):
                _ends_within(agent, options.agent.shutdown_timeout_s)
        except TwinclockError as error:
            stop_reason = error
        agent.kill()
        agent.wait()
    for output in outputs:
        output.show(last=True)
    return agent.returncode, stop_reason


def _ends_within(process: subprocess.Popen, seconds: float) -> bool:
    with suppress(subprocess.TimeoutExpired):
        process.wait(seconds)
    return process.returncode is not None
