"""An imitation of macOS on Linux, for every Python process that has this folder on PYTHONPATH.

It removes what macOS lacks: names of the standard library and of psutil, C functions, /proc, /sys and /dev/shm, and
Linux's kinds of Unix sockets. `bin/` has macOS's `sysctl`. Installed libraries still see Linux's files, and
`sys.platform` stays "linux", since they were built for it.
"""

import errno
import importlib
import os
import re
import socket
import sys

import psutil

NAMES = {
    "os": r"sched_(?!yield|get_priority).*|SCHED_(BATCH|IDLE)|memfd_create|pidfd_open|eventfd.*|pipe2|waitid|fdatasync"
    r"|posix_f.*|O_(TMPFILE|PATH|DIRECT)|splice|copy_file_range|getrandom|setns|unshare|[gs]etres[ug]id|\w+xattr",
    "mmap": r"MADV_(\w*HUGEPAGE|DO\w*FORK|REMOVE)|MAP_POPULATE",
    "fcntl": r"F_OFD_.*|F_.ETSIG|F_.ETPIPE_SZ",
    "select": r"epoll",
    "signal": r"sigtimedwait|sigwaitinfo|pidfd_send_signal|SIGRTM..|SIGPWR",
    "socket": r"SO_(PEERCRED|PASSCRED)|TCP_(CORK|QUICKACK|KEEPIDLE)",
    "resource": r"prlimit|RUSAGE_THREAD",
    "time": r"CLOCK_BOOTTIME|pthread_getcpuclockid",
}
OF_PROCESSES = ("cpu_affinity", "cpu_num", "io_counters", "ionice", "memory_maps", "rlimit")
FUNCTIONS = r"prctl|memfd_create|sched_[gs]et.*|mallopt|malloc_trim|fallocate|setns|unshare|syscall"
FILES = re.compile(r"/(proc|sys|dev/shm)(/|$)")
BIN = os.path.join(os.path.dirname(os.path.abspath(__file__)), "bin")


def deny(event, arguments):
    """Raise the error that macOS would give for an audited event."""
    if event in ("open", "os.listdir", "os.scandir") and is_hidden(arguments[0]):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
    if event == "ctypes.dlsym" and re.fullmatch(FUNCTIONS, str(arguments[1])):
        raise AttributeError(arguments[1])
    if event == "socket.__new__" and arguments[1:3] == (socket.AF_UNIX, socket.SOCK_SEQPACKET):
        raise OSError(errno.EPROTONOSUPPORT, "Protocol not supported")
    if event in ("socket.bind", "socket.connect") and arguments[1][:1] in ("\0", b"\0") and is_called_by_project():
        raise FileNotFoundError(errno.ENOENT, "No such file or directory")  # an abstract address


def is_hidden(path):
    return bool(FILES.match(str(path))) and is_called_by_project()


def is_called_by_project():
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__", "").split(".")[0] in (*sys.stdlib_module_names, __name__):
        frame = frame.f_back
    return "site-packages" not in frame.f_code.co_filename


def hide_files_from(function):
    """Return a function of `os` that has no audit event, changed so that it does not find the hidden files."""

    def call(path, *arguments, **options):
        if is_hidden(path) and function.__name__ == "access":
            return False
        deny("open", [path])
        return function(path, *arguments, **options)

    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        if function in functions:
            functions.add(call)
    return call


for name, pattern in NAMES.items():
    module = importlib.import_module(name)
    for each in [each for each in vars(module) if re.fullmatch(pattern, each)]:
        delattr(module, each)
for name in OF_PROCESSES:
    delattr(psutil.Process, name)
for name in ("stat", "lstat", "readlink", "access"):
    setattr(os, name, hide_files_from(getattr(os, name)))
sys.modules.pop("selectors")  # it has chosen epoll
importlib.import_module("multiprocessing.heap").Arena._dir_candidates = []  # as on macOS, in place of /dev/shm
if BIN not in os.environ.get("PATH", ""):
    os.environ["PATH"] = os.pathsep.join([BIN, os.environ.get("PATH", os.defpath)])
sys.addaudithook(deny)
