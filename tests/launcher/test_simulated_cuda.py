"""The simulated GPU and the stores behave as CUDA and torch do. Each script of launcher/checks is launched once."""

import re
import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest
from commands import module

from harness.commands.launch.command import main

CHECKS = Path(__file__).parent / "checks"
OPTIONS = {  # script -> its ranks, and settings of sim_dgx
    "values": (2, []),
    "times": (1, ["hardware.compute.memory_bytes_per_s=1e9"]),
    "names": (2, ["hardware.compute.memory_bytes=1e7"]),
    "memory": (1, ["hardware.compute.memory_bytes=1e15"]),
    "partitioner": (1, []),
    "stores": (2, []),
    "stand_ins": (1, []),
    "large_attention": (1, ["--fake"]),
    "triton_values": (1, []),
    "triton_times": (1, ["--fake"]),
}
REPORTED = {"times": ("sort", "note: flex_attention is timed as"), "names": ("several ranks had tensors on one GPU",)}
REPORTED["stand_ins"] = ("FlashAttention-2 was replaced", "FlashAttention-3 was replaced", "layer_norm_fn was replaced")
REPORTED["triton_values"] = ("Triton's kernel matmul was interpreted", "triton.autotune measured nothing")
pytestmark = [
    pytest.mark.linux("simulated CUDA devices"),
    pytest.mark.skipif(shutil.which("g++") is None, reason="needs a C++ compiler, g++"),
    pytest.mark.filterwarnings("ignore"),  # ranks inherit the filters
]


def marked(script):
    if script == "partitioner":
        return pytest.param(script, marks=pytest.mark.slow)
    if not script.startswith("triton"):
        return script
    missing = pytest.mark.skipif(find_spec("triton") is None, reason="needs triton, which has wheels for Linux")
    return pytest.param(script, marks=missing)


@pytest.mark.slow(except_for=["large_attention"])
@pytest.mark.parametrize("script", [marked(each) for each in OPTIONS])
def test_all_checks_pass_in_all_ranks(script, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("TRITON_INTERPRET", str(int(script == "triton_times")))
    path, (num_ranks, settings) = CHECKS / f"{script}.py", OPTIONS[script]
    options = ["--hardware", "sim_dgx", "--num-workers", str(num_ranks), "--log-rank", "all", "tracking=none"]
    status = main([*options, *settings, str(path), str(tmp_path)])
    seen = capsys.readouterr()
    checks = re.findall(r"^def (check_\w+)", path.read_text(), re.M)
    failed = [name for name in checks if seen.out.count(f"passed {name}\n") != num_ranks]
    assert (status, failed) == (0, []), seen.out + seen.err
    assert [words for words in REPORTED.get(script, ()) if words not in seen.out + seen.err] == []


@pytest.mark.slow
def test_transformers_and_the_hub_get_the_stand_ins(tmp_path):
    """The launcher gets its own process, since Transformers remembers which packages it has found."""
    script = CHECKS.with_name("gpus") / "flash_transformers.py"
    options = "--hardware", "sim_dgx", "--num-workers", "1", "tracking=none", f"runs_dir={tmp_path}"
    done = module("harness.commands.launch", *options, script, HF_HUB_OFFLINE="1")
    seen = done.stdout + done.stderr
    assert done.returncode != 0 and "all agree" in seen, seen
    assert "FlashAttention-3 was replaced" in seen and "kernels-community/flash-attn2 was not downloaded" in seen
    assert "error: " in seen and "kernels-community/activation cannot run" in seen


LOADER = """
import time, torch
def slowly(batch):
    until_s = time.thread_time() + 0.01
    while time.thread_time() < until_s:
        pass
list(torch.utils.data.DataLoader(range(4), num_workers=1, collate_fn=slowly))
"""
GROUP = "import torch, torch.distributed as dist; dist.init_process_group('gloo')\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "status", "words"),
    [
        pytest.param(LOADER, 0, "note: loading was not fully timed", id="work of a loader outside torch"),
        pytest.param(
            f"{GROUP}while dist.get_rank() and not dist.group.WORLD.get_group_store().check(['never']): pass",
            1,
            "deadlock: rank 1 polls a store",
            id="endless polling of a store",
        ),
        pytest.param(
            f"{GROUP}work = dist.get_rank() and dist.irecv(torch.ones(1), 0)\n"
            "while work and not work.is_completed(): pass",
            1,
            "deadlock: rank 1 polls an event or a work",
            id="endless polling of a work",
        ),
    ],
)
def test_untimed_work_is_reported(text, status, words, tmp_path, capsys):
    (path := tmp_path / "script.py").write_text(text)
    assert main(["--hardware", "sim_ethernet", "--num-workers", "2", "tracking=none", str(path)]) == status
    assert words in "".join(capsys.readouterr())
