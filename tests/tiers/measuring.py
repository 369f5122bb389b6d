"""A pytest plugin that writes each case's processor time and blocks of code to build/measured/, as lines of JSON."""

import json
import os
from pathlib import Path

import numpy as np
import pytest
from leftovers import children

from tiers.blocks import ROOT, VARIABLE, record_blocks

FOLDER = ROOT / "build/measured"
FOLDER.mkdir(parents=True, exist_ok=True)
os.environ[VARIABLE] = str(FOLDER / f"{os.getpid()}.blocks")
BLOCKS = np.frombuffer(record_blocks(), np.uint8)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    BLOCKS[:] = 0
    before_s = read_cpu_s(os.getpid())
    result = yield
    row = {
        "case": item.nodeid,
        "cpu_s": round(read_cpu_s(os.getpid()) - before_s, 2),
        "is_for_ci": any(item.get_closest_marker(name) for name in ("ci", "slow")),
        "blocks": np.flatnonzero(BLOCKS.view(bool)).tolist(),
    }
    with (FOLDER / f"{os.getpid()}.jsonl").open("a") as file:
        print(json.dumps(row), file=file)
    return result


def read_cpu_s(pid: int) -> float:
    """Return the processor time of a process and of all its descendants, living or ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:  # the process has ended
        return 0.0
    own_s = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")  # utime, stime, cutime and cstime
    return own_s + sum(map(read_cpu_s, children(pid)))
