"""Warns if /dev/shm may be too small for NCCL, which then fails to initialize.

NCCL's user guide ("Troubleshooting", "Shared memory") recommends `--shm-size=1g --ulimit memlock=-1` for Docker, whose
default is 64 MB. The need depends on the links between the GPUs. Since version 2.24 NCCL prefers other memory, but
falls back to /dev/shm where NUMA calls are denied, as in Docker. So a small /dev/shm gets a notice, and no refusal.
"""

import shutil

FOLDER = "/dev/shm"
ENOUGH_BYTES = 2**29  # half of the recommended size, since other programs use some of it


def read_free_bytes() -> int | None:
    """Return the free space in /dev/shm; None if there is no such folder."""
    try:
        return shutil.disk_usage(FOLDER).free
    except OSError:
        return None


def note_shortage(free_bytes: int | None, where: str = "here") -> list[str]:
    """Return a notice if this free space may be too little for NCCL between the GPUs of one host."""
    if free_bytes is None or free_bytes >= ENOUGH_BYTES:
        return []
    return [
        f"hardware.backend=nccl may fail to start, since {FOLDER} has only {free_bytes / 2**20:.0f} MiB free {where}: "
        "give it 1 GiB, in Docker with --shm-size=1g --ulimit memlock=-1"
    ]
