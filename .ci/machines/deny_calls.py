"""Runs the command in the arguments without the calls for NUMA and namespaces that Docker denies by default.

Docker's list is `seccomp/default.json` in github.com/moby/profiles. The filter is a classic BPF program, which all
processes of the command inherit (seccomp(2)).
"""

import ctypes
import errno
import os
import platform
import signal
import struct
import sys

DENIED = {  # the number of each call, by architecture
    "mbind": {"x86_64": 237, "aarch64": 235},
    "get_mempolicy": {"x86_64": 239, "aarch64": 236},
    "set_mempolicy": {"x86_64": 238, "aarch64": 237},
    "migrate_pages": {"x86_64": 256, "aarch64": 238},
    "move_pages": {"x86_64": 279, "aarch64": 239},
    "mount": {"x86_64": 165, "aarch64": 40},
    "setns": {"x86_64": 308, "aarch64": 268},
    "unshare": {"x86_64": 272, "aarch64": 97},
}
LOAD_WORD = 0x20
JUMP_IF_EQUAL = 0x15
RETURN = 0x06
SECCOMP_RET_ALLOW = 0x7FFF0000
SECCOMP_RET_ERRNO = 0x00050000
PR_SET_SECCOMP = 22
SECCOMP_MODE_FILTER = 2


def deny_calls() -> None:
    """Let the denied calls fail with EPERM. This needs CAP_SYS_ADMIN, which the user namespace gives."""
    instructions = [(LOAD_WORD, 0, 0, 0)]  # the first word is the number of the call
    for numbers in DENIED.values():
        instructions.append((JUMP_IF_EQUAL, 0, 1, numbers[platform.machine()]))  # other calls skip one instruction
        instructions.append((RETURN, 0, 0, SECCOMP_RET_ERRNO | errno.EPERM))
    instructions.append((RETURN, 0, 0, SECCOMP_RET_ALLOW))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *fields) for fields in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program):
        sys.exit(f"error: this system refuses a seccomp filter: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    deny_calls()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the command would inherit that
        signal.signal(number, signal.SIG_DFL)
    os.execvp(sys.argv[1], sys.argv[1:])
