"""Fork the processes of the ranks, watch them and end them."""

import faulthandler
import mmap
import os
import re
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any

from hardware.launcher.common.guard import adopt, fork, guarded, kill
from hardware.launcher.common.output import CapturedOutput
from hardware.launcher.common.script import Exited, failure_of
from hardware.launcher.simulated.ranks import huge_pages
from hardware.launcher.simulated.ranks.arena import leave_note, read_note, shared_memory
from hardware.launcher.simulated.ranks.wire import Wire, wire
from hardware.memory_file import memory_file
from hardware.simulated.engine.code_place import CodePlace, is_the_users
from harness.environment.ending import freeze_until_exit
from harness.environment.limits import allow_files_for
from harness.environment.system import SIGRTMAX
from harness.errors import TwinclockError, WorkerFailed

_WHERE_ARE_YOU = SIGRTMAX  # a rank answers this signal with its stack, even while it computes or waits
_ANSWER_S = 0.5  # seconds of this machine that the answer may take
_PATIENCE_S = 1.0  # seconds of this machine after which a failure is reported even if it is another rank's turn

Life = Callable[[int, Wire, mmap.mmap], None]  # what a rank's process runs, given its rank, its wire and its arena


class RankProcess:
    """A rank's process, as the launcher sees it. The launcher serves one rank at a time: it is that rank's turn.

    Args:
        stacks: file to which the rank writes its stack when asked, or when it crashes.
        outputs: the rank's output and errors, if they are shown.

    Attributes:
        memory: the arena, which the rank shares with the launcher.
        listening: whether it is the rank's turn, and the launcher waits for its next message.
        failure: the error that this rank has ended the run with, or None.
        failed_at_s: the virtual time of its failure, if the rank has told it.
        killed_by: the signal that has ended it, or 0.
    """

    def __init__(
        self, rank: int, pid: int, wire: Wire, memory: mmap.mmap, stacks: int, outputs: Sequence[CapturedOutput]
    ) -> None:
        self.rank = rank
        self.pid = pid
        self.wire = wire
        self.memory = memory
        self._stacks = stacks
        self._outputs = outputs
        self.listening = False
        self._showing = threading.Lock()
        self.failure: TwinclockError | None = None
        self.failed_at_s = 0.0
        self.killed_by = 0
        self._failed_s: float | None = None  # host time at which a failure was first seen

    def check(self, ended: bool = False) -> None:
        """Raise the rank's failure if there is one. Pass `ended` if its wire has closed, to wait for its exit code."""
        failure = self._find_failure(ended)
        if failure is not None:
            self.failure = self.failure or failure
            raise self.failure

    def watch(self) -> None:
        """Poll for a failure, and raise it once it is `_PATIENCE_S` old: the rank's turn may never come."""
        if self._failed_s is None:
            self._failed_s = None if self._find_failure() is None else time.monotonic()
        elif time.monotonic() > self._failed_s + _PATIENCE_S:
            self.check()

    def place(self) -> CodePlace | None:
        """Ask the rank where in the user's code it is; return None if it does not answer."""
        known_bytes = os.fstat(self._stacks).st_size
        give_up_s = time.monotonic() + _ANSWER_S
        with suppress(ProcessLookupError):
            os.kill(self.pid, _WHERE_ARE_YOU)
        while time.monotonic() < give_up_s:
            if code_place := self._read_place(known_bytes):
                return code_place
            time.sleep(_ANSWER_S / 100)
        return None

    def hear(self) -> Any:
        """Wait for the rank's next message and return it. First show what the rank has printed until then."""
        self.listening = True
        try:
            return self.wire.receive()
        finally:
            with self._showing:
                self.listening = False
                self._show(last=False)

    def show_output(self, last: bool = False, listening: bool = False) -> None:
        """Show what the rank has printed since the last call.

        Args:
            last: whether to show a line without an end too.
            listening: whether to show it only if it is the rank's turn.
        """
        with self._showing:
            if self.listening or not listening:
                self._show(last)

    def relay(self) -> None:
        """Treat the rank as a parent: lines from the ranks that it starts keep their own rank labels."""
        for output in self._outputs:
            output.relays = True

    def terminate(self) -> None:
        """Send SIGTERM, as torchrun does. A rank that handles it continues until it needs the launcher."""
        os.kill(self.pid, signal.SIGTERM)
        self.wire.hang_up()

    def has_ended(self) -> bool:
        """Return whether the process has ended."""
        return os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG) is not None

    def kill(self) -> None:
        """End the rank and the processes that it has started."""
        kill(self.pid)

    def close(self) -> None:
        """Wait for the end of the rank, and close the files that it shared with the launcher."""
        os.waitpid(self.pid, 0)
        self.wire.close()
        os.close(self._stacks)
        for output in self._outputs:
            output.close()

    def _show(self, last: bool) -> None:
        for output in self._outputs:
            output.show(last)

    def _find_failure(self, ended: bool = False) -> TwinclockError | None:
        """Return the failure from the rank's note, or else from its exit status. With `ended`, wait for its exit."""
        if note := read_note(self.memory):
            failure_note, self.failed_at_s = note
            return failure_of(failure_note)
        wait_info = os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT | (0 if ended else os.WNOHANG))
        if wait_info is None or not wait_info.si_status:
            return None
        if wait_info.si_code == os.CLD_EXITED:
            return Exited(f"rank {self.rank} exited with status {wait_info.si_status}", wait_info.si_status)
        self.killed_by = wait_info.si_status
        name = signal.Signals(self.killed_by).name
        hint = "; the system does that where memory runs out: try --fake, or fewer ranks" if name == "SIGKILL" else ""
        return WorkerFailed(f"rank {self.rank} was killed by {name}{self._read_place(known_bytes=0) or hint}")

    def _read_place(self, known_bytes: int) -> CodePlace | None:
        """Return the innermost line of the user's code in the last stack written after the first `known_bytes`."""
        text = os.pread(self._stacks, 2**16, known_bytes).decode(errors="replace")
        last = text.rpartition("Stack (most recent call first)")[2]  # Python 3.14 adds a C stack trace after it
        stack = re.findall(r'^  File "(.+)", line (\d+) in ', last, re.M)
        return next((CodePlace(path, int(line)) for path, line in stack if is_the_users(path)), None)


@contextmanager
def forked(
    num_ranks: int, shown: Container[int], life: Life, adapted: AbstractContextManager[None]
) -> Iterator[list[RankProcess]]:
    """Start a process for each rank. Neither they nor what they start outlive this block, or the calling process.

    Args:
        shown: the ranks whose output is shown.
        adapted: a context manager that is entered for the forks, so that only the ranks keep what it changes.
    """
    processes: list[RankProcess] = []
    allow_files_for(num_ranks)
    sys.stdout.flush()
    sys.stderr.flush()
    with guarded() as guard:  # a pipe to a process that kills the listed processes if the launcher dies
        try:
            with adapted:
                freeze_until_exit()  # else a rank's garbage collector would touch, and so copy, the inherited pages
                if num_ranks >= huge_pages.FROM_RANKS:
                    huge_pages.gather()
                for rank in range(num_ranks):
                    processes.append(_fork(rank, rank in shown, life, processes, guard))
                    os.write(guard, b"%d " % processes[-1].pid)
            yield processes
        finally:
            for process in processes:
                process.kill()
            for process in processes:
                process.close()


def _fork(rank: int, is_shown: bool, life: Life, earlier_ranks: Sequence[RankProcess], guard: int) -> RankProcess:
    memory = shared_memory()
    launcher_end, rank_end = wire()
    stacks = memory_file(f"rank{rank}")
    has_output = is_shown or rank == 0  # rank 0 may become a parent, which passes on the output of its ranks
    streams = (sys.stdout, sys.stderr) if has_output else ()
    outputs = [CapturedOutput(rank, stream, is_shown) for stream in streams]
    if pid := fork():
        rank_end.close()
        memory.madvise(mmap.MADV_DONTFORK)  # the other ranks do not need it
        return RankProcess(rank, pid, launcher_end, memory, stacks, outputs)
    try:  # from here on, this is the rank's process
        adopt()  # orphaned descendants become children of the rank, so that they can be killed with it
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        os.close(guard)
        os.register_at_fork(after_in_child=rank_end.close)
        launcher_end.close()
        for earlier in earlier_ranks:
            earlier.wire.close()  # else the launcher would not notice that the older rank ends
        for number in (1, 2):  # stdout and stderr
            os.dup2(outputs[number - 1].writer() if outputs else os.open(os.devnull, os.O_WRONLY), number)
        faulthandler.enable(stacks, all_threads=False)
        faulthandler.register(_WHERE_ARE_YOU, stacks, all_threads=False)
        life(rank, rank_end, memory)
    except BaseException as error:
        details = "".join(traceback.format_exception(error))
        failure = "failed", f"rank {rank} cannot be simulated: {error}", details[-10_000:], 0  # see `script.Note`
        leave_note(memory, (failure, 0.0))  # at virtual time 0
    finally:
        os._exit(1)
