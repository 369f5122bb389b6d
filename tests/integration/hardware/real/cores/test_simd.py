"""Vector instructions are those that were asked for, or the run is refused."""

import os
import subprocess
import sys

import pytest
import torch
from composed import checked, setup

from hardware.real.cores.simd import LEVELS, check_level, environment
from harness.errors import UserError, WorkerFailed
from harness.runner.baselines.setups import make_baseline
from harness.runner.program.making import make_program
from tests.support.toys import Telling, machine, no_progress, program

pytestmark = pytest.mark.linux("hardware.simd")


def has(level):
    try:
        check_level(level)
    except UserError:
        return False
    return True


@pytest.mark.parametrize("level", LEVELS)
def test_torch_uses_the_requested_vector_instructions(level):
    if not has(level):
        pytest.skip(f"needs a processor with {level}")
    done = machine(1, simd=level).execute(program(Telling), no_progress)
    assert done.failure is None and done.metrics["toy/capability"] == level


@pytest.mark.slow
@pytest.mark.skipif(not torch.backends.mkl.is_available(), reason="needs torch with MKL")
def test_matmuls_can_use_128_bit_vectors_on_any_processor():
    product = "import torch; a = torch.ones(64, 64); a @ a"
    told = os.environ | environment("default") | {"MKL_VERBOSE": "1"}
    done = subprocess.run([sys.executable, "-c", product], env=told, capture_output=True, text=True, check=True)
    assert "SGEMM" in done.stdout and "CNR:COMPATIBLE" in done.stdout


def test_the_default_is_the_widest_vectors():
    done = machine(1).execute(program(Telling), no_progress)
    assert done.metrics["toy/capability"] == [level for level in LEVELS if has(level)][-1]


@pytest.mark.parametrize(("flags", "most"), [("sse2", 1), ("avx2 fma", 2), ("avx2 fma avx512f avx512bw avx512dq", 2),
                                             ("avx2 fma avx512f avx512bw avx512dq avx512vl", 3)])  # fmt: skip
def test_vector_instructions_that_the_processor_lacks_are_refused(tmp_path, flags, most):
    (tmp_path / "cpuinfo").write_text(f"processor\t: 0\nflags\t\t: fpu {flags}\n\nprocessor\t: 1\n")
    for number, level in enumerate(LEVELS):
        if number < most:
            check_level(level, tmp_path / "cpuinfo")
        else:
            with pytest.raises(UserError, match=r"hardware\.simd.*null"):
                check_level(level, tmp_path / "cpuinfo")


def test_unknown_vector_instructions_are_refused():
    with pytest.raises(UserError, match=r"simd.*avx2.*avx512.*null.*'sse'"):
        machine(1, simd="sse")


def test_the_run_fails_if_torch_ignores_the_setting(monkeypatch):
    monkeypatch.setitem(LEVELS, "default", type(LEVELS["default"])(frozenset(), {}))
    done = machine(1, simd="default").execute(program(Telling), no_progress)
    assert isinstance(done.failure, WorkerFailed) and "hardware.simd=default" in str(done.failure)


def test_native_kernels_are_refused_with_limited_vector_instructions():
    with pytest.raises(UserError, match=r"hardware\.simd=default.*hardware\.simd=null"):
        checked("algorithm=hogwild", "hardware=cpu", "hardware.simd=default", "problem=least_squares")


@pytest.mark.parametrize("level", ["default", "null"])
def test_minibatches_have_no_native_pass_with_limited_vector_instructions(level):
    """Autograd keeps activations, and the native pass of a flat model has none."""
    tiny = ["problem=least_squares", "problem.samples=64", "problem.features=4", "budget.epochs=1", "tracking=none"]
    run = setup(*tiny, "algorithm=all_reduce", "hardware=cpu", "hardware.num_workers=1", f"hardware.simd={level}")
    done = run.machine.execute(make_program(run), no_progress)
    assert done.failure is None
    assert (done.metrics["mem/activation_bytes_max"] > 0) == (level == "default")


def test_the_baseline_has_the_same_instructions_and_one_thread():
    chosen = ["algorithm=sgd", "algorithm.batch_size=64", "problem=least_squares", "tracking=none", "hardware=cpu"]
    run = setup(*chosen, "hardware.simd=default", "hardware.intra_op_threads=2")
    hardware = make_baseline(run).hardware
    assert (hardware.simd, hardware.intra_op_threads, hardware.num_workers) == ("default", 1, 1)
    assert make_baseline(run).algorithm.batch_size == 64  # no kernel, which would compute with all instructions
