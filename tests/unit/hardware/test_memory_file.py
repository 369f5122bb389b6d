"""Files in memory, also where Python does not offer the system's call."""

import os

import pytest

from hardware.memory_file import memory_file


@pytest.mark.parametrize("offered", [True, False])
def test_written_bytes_are_read_back(offered, monkeypatch):
    if not offered:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    descriptor = memory_file("test")
    try:
        os.write(descriptor, b"some bytes")
        assert os.pread(descriptor, 100, 0) == b"some bytes" and not os.get_inheritable(descriptor)
    finally:
        os.close(descriptor)
