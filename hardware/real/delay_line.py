"""Delays packets between hosts: each packet is returned to the kernel a fixed time after its arrival.

    python delay_line.py DEVICE LATENCY_S

DEVICE is a file descriptor from `open_device`. The program exits when its parent ends, which closes its standard input.
It imports only the standard library, so that it starts in milliseconds.

Linux can delay packets itself (netem), but many kernels of virtual machines are built without netem.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

DEVICE = "/dev/net/tun"
NAME = "delay"  # the name of the network interface
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0  # ioctls, flags and offloads of linux/if_tun.h
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
IFF_VNET_HDR = 0x4000
TUN_F_CSUM = 0x01
TUN_F_TSO4 = 0x02
PACKET_BYTES = 65_536 + 10  # the largest packet, plus the virtio header that controls segmentation
AT_ONCE = 32  # the most packets that are read before due packets are written back


def open_device() -> int:
    """Make a network interface in the thread's namespace; return the open file that provides its packets.

    Large packets stay whole, as they do on NICs: a few thousand packets per second carry a gigabit.
    """
    device = os.open(DEVICE, os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", NAME.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return device


def delay(device: int, latency_s: float, parent: int) -> None:
    """Delay packets until the other end of `parent`, a pipe, is closed."""
    under_way: deque[tuple[float, bytes]] = deque()  # the time at which each packet is due, and the packet
    while True:
        wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        ready, _, _ = select.select([device, parent], [], [], wait_s)
        if parent in ready:
            return
        with suppress(BlockingIOError):
            for _ in range(AT_ONCE if ready else 0):
                packet = os.read(device, PACKET_BYTES)
                under_way.append((time.monotonic() + latency_s, packet))
        while under_way and under_way[0][0] <= time.monotonic():
            os.write(device, under_way.popleft()[1])


if __name__ == "__main__":
    with suppress(PermissionError):  # run before workers, which may keep all cores busy
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    delay(int(sys.argv[1]), float(sys.argv[2]), sys.stdin.fileno())
