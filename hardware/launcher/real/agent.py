"""Runs torchrun with a store that listens on loopback only: `python agent.py PORT FLAGS...`, with 0 for any port.

Torch's own store listens on all interfaces. Its rendezvous reuses ours, since a process has one server per port.
"""

import socket
import sys

from torch.distributed import TCPStore, run

LOOPBACK = "127.0.0.1"


def main(port: int, flags: list[str]) -> None:
    """Open the store, and run the ranks to their end."""
    listener = socket.create_server((LOOPBACK, port), backlog=4096)
    port = listener.getsockname()[1]
    fd = listener.detach()  # the store takes the socket over
    store = TCPStore(LOOPBACK, port, is_master=True, wait_for_workers=False, multi_tenant=True, master_listen_fd=fd)
    run.main(["--rdzv-backend=static", f"--master-addr={LOOPBACK}", f"--master-port={store.port}", *flags])


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
