"""Communication is exposed for as long as computing waits for it, wherever that wait happens."""

import re
import shutil
from pathlib import Path

import pytest
from commands import python

from harness.commands.launch.command import main


@pytest.mark.linux("the name of the loopback interface")
def test_waits_of_ddp_futures_and_functional_collectives_are_stalls():
    done = python(Path(__file__).parent / "checks" / "stalls.py")
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.linux("simulated CUDA devices")
@pytest.mark.skipif(shutil.which("g++") is None, reason="needs a C++ compiler, g++")
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("bytes_per_s", [1e6, 1e7])
def test_the_meter_of_real_gpus_finds_the_simulators_overlap_of_fsdp(capsys, bytes_per_s):
    script = Path(__file__).parent / "gpus" / "metered_fsdp.py"
    slow = ["hardware.compute.memory_bytes_per_s=1e9", f"hardware.network.inside_bandwidth_bytes_per_s={bytes_per_s}"]
    slow += ["hardware.protocol.device_share=0"]  # the simulator charges slowed kernels later, inside a wait
    status = main(["--hardware", "sim_dgx", "--num-workers", "2", "tracking=none", *slow, str(script)])
    printed = "".join(capsys.readouterr())
    assert status == 0, printed
    simulated = int(re.search(r"(\d+)% of communication hidden", printed)[1]) / 100
    # The meter does not see FSDP's copies on side streams, which the simulator counts as computing.
    assert 0.1 < simulated == pytest.approx(float(re.search(r"hidden (\d\S+)", printed)[1]), abs=0.02)
