"""No measurement of a calibration waits for ever, and none leaves a process behind."""

import os
import shutil
import subprocess
import sys
import threading
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import pytest
import stuck
from commands import ROOT
from patience import PATIENCE_S, impatient, started, wait_for
from quick_calibration import needs_two_cores

from hardware.real.cores.topology import read_topology
from harness.calibration import deadlines, probes, steps, twins, waking
from harness.calibration.deadlines import Deadlines, Overdue
from harness.calibration.rounds import MeasuredRounds
from harness.commands.calibrate import main
from harness.core.program.program import Program
from harness.environment.processes import has_ended
from harness.environment.system import allowed_cpus
from harness.errors import Unexpected, UserError, require
from harness.sampling.policies import Partitioned


@pytest.fixture
def timed(monkeypatch):
    """Yield deadlines whose process does not import torch, and what they have said."""
    monkeypatch.setattr(deadlines, "MODULE", "stuck")
    monkeypatch.setattr(deadlines, "LOOK_S", 0.01)
    said = []
    with closing(Deadlines(said.append)) as made:
        yield made, said


def is_gone(pid):
    return has_ended(int(pid))


def test_a_measurement_that_hangs_in_native_code_is_killed_repeated_and_named(timed, tmp_path, monkeypatch):
    (made, said), file = timed, tmp_path / "ids"
    file.touch()

    def crowding():
        """Let no time count until the measurement has begun."""
        return 1.0 if len(file.read_text().split()) > 2 * len(said) else 1e9

    monkeypatch.setattr(deadlines, "_read_load_per_cpu", crowding)
    with pytest.raises(Overdue, match=r"^measuring locks .*second time.*PATIENCE=4$"):
        made.call("measuring locks", partial(stuck.in_native_code, file), first_s=0.05)
    assert len(said) == 1 and said[0].startswith("note: measuring locks had not ended after")
    pids = file.read_text().split()
    assert len(pids) == 4
    wait_for(lambda: all(map(is_gone, pids)))


def test_a_measurement_whose_process_dies_is_repeated(timed, tmp_path):
    made, said = timed
    assert made.call("measuring locks", partial(stuck.dies_once, tmp_path / "died")) == ["measured"]
    assert said == ["note: measuring locks lost its process, which has crashed or was killed, and is repeated"]


def test_the_measuring_process_survives_a_user_error_and_ends_after_a_bug(timed):
    call = partial(timed[0].call, "measuring")
    pid = call(os.getpid)
    with pytest.raises(UserError, match="lock_s must be > 0, got 0"):
        call(partial(require, False, "lock_s", "must be > 0", 0))
    assert call(os.getpid) == pid != os.getpid()
    with pytest.raises(Unexpected, match="ZeroDivisionError"):
        call(partial(divmod, 1, 0))
    assert is_gone(pid)


def test_deadlines_depend_on_earlier_times_the_machine_and_the_users_setting(monkeypatch):
    """The process never answers, on a machine that is 2 times slower than usual and has 3 threads for each CPU."""
    monkeypatch.setenv(deadlines.VARIABLE, "4")
    monkeypatch.setattr(os, "getloadavg", lambda: (3.0 * os.cpu_count(), 0.0, 0.0))

    def waited_s(longest_s):
        made, waits_s = Deadlines(), []
        made._process = SimpleNamespace(connection=SimpleNamespace(send=id, poll=waits_s.append), kill=list)
        made._slowness, made._longest_s, made._missed = 2.0, longest_s, {"measuring"}
        with pytest.raises(Overdue, match="PATIENCE=16"):
            made.call("measuring", list)
        return sum(waits_s) / (2 * 3 * 4)

    found = [waited_s({}), waited_s({"measuring": 1.0}), waited_s({"measuring": 10.0})]
    assert found == pytest.approx([90, 20, 50], abs=deadlines.LOOK_S)


@pytest.mark.parametrize("factor", ["0", "much", "nan"])
def test_an_invalid_patience_factor_is_refused_in_one_sentence(factor, monkeypatch, tmp_path, capsys):
    monkeypatch.setenv(deadlines.VARIABLE, factor)
    monkeypatch.setenv("TWINCLOCK_CALIBRATION", str(tmp_path / "mine.yaml"))
    assert main([]) == 1
    said = capsys.readouterr().err
    assert f"error: {deadlines.VARIABLE} " in said and "above 0" in said and f"'{factor}'" in said


def test_earlier_rounds_are_kept_if_a_measurement_does_not_end():
    said, stalled = [], set()

    def call(name, measure):
        if name in stalled:
            raise Overdue(f"{name} had not ended")
        return {}

    first, second = (
        MeasuredRounds(read_topology(), deadlines=SimpleNamespace(call=call, say=said.append)) for _ in range(2)
    )
    first.measure()
    stalled.add("measuring mutexes")
    for _ in range(2):
        first.measure()
    assert first.is_over and len(first.times) == 1
    assert said == ["warning: the calibration has only 1 round, because measuring mutexes had not ended"]
    with pytest.raises(Overdue):
        second.measure()


@pytest.mark.linux("pinning")
def test_no_probe_begins_if_its_partner_cannot_be_bound():
    begun = []
    with pytest.raises(OSError, match="Invalid argument"):
        probes.on_cores([min(allowed_cpus()), 2**16], [partial(begun.append, 1)] * 2)
    assert begun == []


def test_the_error_of_a_probe_is_raised_while_its_partner_waits():
    partner = threading.Event()
    with pytest.raises(ZeroDivisionError):
        probes.on_cores([min(allowed_cpus())] * 2, [partner.wait, partial(divmod, 1, 0)])
    partner.set()


@dataclass(frozen=True)
class RealTimeAnswers(waking.Answers):
    def train(self, worker, problem):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        super().train(worker, problem)


@pytest.mark.slow
def test_a_background_activity_answers_under_chrt():
    if subprocess.run(["sh", "-c", "chrt -f 1 true"], capture_output=True, check=False).returncode:
        pytest.skip("needs the right to use chrt")
    problem = twins.small_network(1, steps.UNITS)
    program = Program(RealTimeAnswers(1.0, 1), problem, Partitioned("index"), seed=0, budget_samples=1, milestones=[1])
    assert twins.real(2).execute(program, impatient()).metrics["computes_s_mean"] > 0


@pytest.mark.slow
@needs_two_cores
def test_workers_of_a_measurement_do_not_run_the_callers_script(tmp_path):
    """They would wait for the lock of the calibration that the script has begun."""
    (tmp_path / "script.py").write_text(
        "from harness.calibration import deadlines, everything, waking\n"
        "from harness.terminal.progress import Progress\n"
        "from harness.terminal.console import Terminal\n"
        "everything.calibrate = lambda progress: print(deadlines.Deadlines().call('measuring', waking.answers))\n"
        "everything.calibrate_once(Progress(Terminal()))\n"
    )
    environment = os.environ | {"TWINCLOCK_CALIBRATION": str(tmp_path / "mine.yaml"), "PYTHONPATH": str(ROOT)}
    command = [sys.executable, str(tmp_path / "script.py")]
    assert "protocol.slice_s" in subprocess.check_output(command, env=environment, text=True, timeout=PATIENCE_S)


def test_the_measuring_process_ends_when_its_caller_is_killed():
    code = (
        "import os, time; from harness.calibration import deadlines; deadlines.MODULE = 'os'\n"
        "made = deadlines.Deadlines(); print(made.call('asking', os.getpid), made._process.folders[0], flush=True)\n"
        "made.call('sleeping', __import__('functools').partial(time.sleep, 600))"
    )
    with started([sys.executable, "-c", code], cwd=ROOT, stdout=subprocess.PIPE, text=True) as caller:
        pid, folder = caller.stdout.readline().split()
    wait_for(lambda: is_gone(pid))
    shutil.rmtree(folder, ignore_errors=True)  # the process removes it only if it sees the end of its pipe first
