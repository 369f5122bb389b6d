"""The torchrun that tests fork starts its ranks in a way that cannot deadlock."""

import pytest
from commands import forked_torchrun

pytestmark = pytest.mark.linux("forking torchrun")

COUNT_SIBLINGS = """
import os

import psutil
import torch.distributed as dist

os.write(1, b"%d\\n" % len(psutil.Process().parent().children()))
dist.init_process_group("gloo")
dist.barrier()
os.write(1, b"%d\\n" % len(psutil.Process().parent().children()))
dist.barrier()
"""


def test_no_rank_begins_before_all_ranks_are_forked(tmp_path):
    script = tmp_path / "count_siblings.py"
    script.write_text(COUNT_SIBLINGS)

    done = forked_torchrun(4, script)

    assert done.returncode == 0, done.stderr
    counts = done.stdout.split()
    assert len(counts) == 8
    assert len(set(counts)) == 1
