"""Imports everything that workers need into the fork server before its first fork, and arranges its clean-up."""

import atexit
import os
import shutil
import signal
from functools import partial

from hardware.real.workers.early_server import import_late_modules
from hardware.real.workers.fork_server import FOLDER_VARIABLE, SAFE_VARIABLE
from harness.environment.blas_threads import set_blas_threads
from harness.environment.ending import end_quickly
from harness.environment.importing import import_without_collecting
from harness.environment.system import is_linux

signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches every process of the terminal; the parent handles it
signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})  # the parent has blocked it until here
for number in (signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2):
    signal.signal(number, signal.SIG_IGN)  # Slurm signals all processes; workers would die with the fork server

if is_linux():  # the imports are slow, so they come after the signals
    import_without_collecting("hardware.real.workers.worker_process")
    import_without_collecting("torch._dynamo")  # an optimizer imports it
    from hardware.real.workers.worker_process import import_optimizers

    import_optimizers()  # import once here, for all workers
set_blas_threads(1)  # most workers and all jobs of a sweep have one core, and then need no change after the fork
del os.environ[SAFE_VARIABLE]  # programs that workers start find modules as usual
end_quickly()
os.register_at_fork(before=partial(import_late_modules, os.environ[FOLDER_VARIABLE]))

# The server runs this handler once its parent and all workers have ended. Workers skip it, as they end by `os._exit`.
atexit.register(shutil.rmtree, os.environ[FOLDER_VARIABLE], ignore_errors=True)
