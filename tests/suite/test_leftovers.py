"""Which shared memory is a test's own, while other programs use /dev/shm too."""

import mmap
import os
import tempfile

import pytest
from leftovers import SHARED, shared_by

pytestmark = pytest.mark.linux("/dev/shm")


def test_shared_memory_is_attributed_to_its_holder_or_creator():
    with tempfile.NamedTemporaryFile(dir=SHARED) as opened, tempfile.NamedTemporaryFile(dir=SHARED) as mapped:
        mapped.truncate(1)
        memory = mmap.mmap(mapped.fileno(), 1)
        mapped.file.close()
        torchs, others = f"{SHARED}torch_{os.getpid()}_12", f"{SHARED}torch_1{os.getpid()}_12"
        own = shared_by([os.getpid()], {opened.name, mapped.name, torchs, others})
        assert own == {opened.name, mapped.name, torchs}
        memory.close()
        assert shared_by([os.getpid()], {mapped.name}) == set()
