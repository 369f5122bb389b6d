"""Which build of torch `make` takes, with real pip, folders of empty wheels and a fake libcuda."""

import os
import shutil
import subprocess
import zipfile
from importlib.metadata import distributions
from pathlib import Path

import pytest
import torch

from harness.environment import install_torch
from harness.environment.install_torch import KERNELS, RELEASE, FoundGpu, NvidiaDriver, choose, find_driver

PINS = (Path(__file__).parents[2] / "constraints.txt").read_text().split()
K80, V100, T4, L4 = FoundGpu("K80", 37), FoundGpu("V100", 70), FoundGpu("T4", 75), FoundGpu("L4", 89)
H100, B200, GB10, ORIN = FoundGpu("H100", 90), FoundGpu("B200", 100), FoundGpu("GB10", 121), FoundGpu("Orin", 87)
X86, ARM = "x86_64", "aarch64"


@pytest.mark.parametrize(
    ("cuda", "gpus", "machine", "build", "reason"),
    [
        ((13, 0), [H100, H100], X86, "cu132", "driver for CUDA 13.0 and H100 (compute capability 9.0)"),
        ((13, 2), [L4, T4, B200], X86, "cu132", "L4 (compute capability 8.9)"),
        ((13, 0), [H100, V100], X86, "cu126", "V100 (compute capability 7.0)"),
        ((12, 2), [H100], X86, "cu126", "CUDA 12.2"),
        ((12, 8), [B200], X86, "cpu", "update the driver to 580 or newer"),
        ((13, 0), [GB10], ARM, "cu132", "GB10"),
        ((12, 4), [H100], ARM, "cu126", "H100"),
        ((13, 0), [B200, V100, V100], X86, "cu126", "no build also supports B200"),
        ((13, 0), [], X86, "cu132", "no GPU here; the build supports compute capabilities 7.5 to 12.x"),
        ((12, 8), [], X86, "cu126", "no GPU here; the build supports compute capabilities 5.0 to 9.x"),
        ((11, 4), [V100], X86, "cpu", "update the driver to 525 or newer"),
        ((12, 9), [FoundGpu("Thor", 110)], ARM, "cpu", "update the driver to 580 or newer"),
        ((11, 4), [K80], X86, "cpu", "supports K80 (compute capability 3.7) on x86_64: build torch from source"),
        ((12, 6), [ORIN], ARM, "cpu", "supports Orin"),
        ((13, 0), [T4], ARM, "cpu", "supports T4"),
        ((12, 4), [], "ppc64le", "cpu", "supports GPUs on ppc64le"),
    ],
)
def test_the_build_fits_the_driver_and_the_gpus(cuda, gpus, machine, build, reason):
    chosen, said = choose(NvidiaDriver(cuda, tuple(gpus)), machine)
    assert chosen == build and reason in said, said


def test_the_table_of_builds_matches_the_pinned_torch_release():
    assert f"torch=={RELEASE}" in PINS
    if torch.__version__.partition("+")[0] != RELEASE:
        pytest.skip(f"needs torch {RELEASE}")
    released = {f"cu{cuda.replace('.', '')}": each for cuda, each in torch.cuda.PYTORCH_RELEASES_CODE_CC.items()}
    assert {build: {machine: set(each[machine]) for machine in each} for build, each in KERNELS.items()} == released
    for code in {code for build in KERNELS.values() for codes in build.values() for code in codes}:
        assert not [each for each in install_torch.INTEGRATED if each in torch.cuda.DEVICE_REQUIREMENT[code]]


def test_constraints_leave_the_cuda_libraries_to_the_build():
    assert not [pin for pin in PINS if pin.startswith(("nvidia", "cuda", "triton"))]


LIBCUDA = """
#include <string.h>
int cuDriverGetVersion(int *version) { *version = 12040; return VERSION_STATUS; }
int cuInit(unsigned flags) { return INIT_STATUS; }
int cuDeviceGetCount(int *count) { *count = 2; return 0; }
int cuDeviceGet(int *device, int number) { *device = number + 10; return 0; }
int cuDeviceGetName(char *name, int size, int device) { strcpy(name, device == 10 ? "V100" : "L4"); return 0; }
int cuDeviceGetAttribute(int *value, int attribute, int device) {
    *value = attribute == 75 ? (device == 10 ? 7 : 8) : (device == 10 ? 0 : 9);
    return attribute != 75 && attribute != 76;
}
"""


@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
@pytest.mark.parametrize(
    ("version_status", "init_status", "found"),
    [(0, 0, NvidiaDriver((12, 4), (V100, L4))), (0, 100, NvidiaDriver((12, 4))), (34, 34, None)],
    ids=["GPUs", "CUDA_ERROR_NO_DEVICE", "CUDA_ERROR_STUB_LIBRARY"],
)
def test_the_nvidia_driver_is_found_through_libcuda(tmp_path, version_status, init_status, found):
    library = str(tmp_path / "libcuda.so")
    assert find_driver(library) is None
    statuses = f"-DVERSION_STATUS={version_status}", f"-DINIT_STATUS={init_status}"
    subprocess.run(["cc", "-shared", "-fPIC", *statuses, "-o", library, "-xc", "-"], input=LIBCUDA.encode(), check=True)
    assert find_driver(library) == found


def add_wheel(folder, version):
    """Write a wheel of torch that holds the name of its source, and list it as an index does."""
    name, info = f"torch-{version}-py3-none-any.whl", f"torch-{version}.dist-info"
    (folder / "torch").mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(folder / "torch" / name, "w") as wheel:
        wheel.writestr("source", f"{folder.name} {version}")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: torch\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")
    with open(folder / "torch" / "index.html", "a") as page:
        page.write(f'<a href="{name}">{name}</a>')


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Runs the command where pip's own source has torch 0.1, and returns the source and version that it installed."""
    if not [*distributions(name="pip")]:  # importing pip would break later imports of setuptools in this process
        pytest.skip("needs pip")
    for name in [name for name in os.environ if name.startswith("PIP_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("PIP_INDEX_URL", (tmp_path / "own").as_uri())
    monkeypatch.setenv("PIP_TARGET", str(tmp_path / "installed"))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    monkeypatch.setattr(install_torch.platform, "machine", lambda: X86)
    monkeypatch.syspath_prepend(tmp_path / "installed")
    (pins := tmp_path / "constraints.txt").write_text("numpy==2.0\ntorch==0.1\n")
    add_wheel(tmp_path / "own", "0.1")

    def run(wheels, gpu, build="auto", index="whl"):
        for folder, name in wheels.items():
            add_wheel(tmp_path / folder, f"0.1+{name}")

        def driver():
            return gpu and NvidiaDriver((13, 0), () if "CUDA_VISIBLE_DEVICES" in os.environ else (gpu,))

        monkeypatch.setattr(install_torch, "find_driver", driver)
        install_torch.main([str(pins), "--build", build, "--index", (tmp_path / index).as_uri()])
        return "".join(path.read_text() for path in tmp_path.glob("installed/source"))

    return run


@pytest.mark.slow(except_for=["wheels0-None-auto-whl-own 0.1+cpu"])
@pytest.mark.parametrize(
    ("wheels", "gpu", "build", "index", "installed"),
    [
        ({"own": "cpu", "whl/cpu": "cpu"}, None, "auto", "whl", "own 0.1+cpu"),
        ({}, None, "auto", "whl", ""),
        ({"own": "cpu"}, None, "cuda", "whl", "own 0.1"),
        ({"whl/cu126": "cu126"}, V100, "auto", "whl/cpu", "cu126 0.1+cu126"),
        ({"mirror": "cu134"}, H100, "cu134", "mirror", "mirror 0.1+cu134"),
    ],
)
def test_pips_configured_sources_come_before_torchs_index(install, capsys, wheels, gpu, build, index, installed):
    assert install(wheels, gpu, build, index) == installed
    assert ("taking PyPI's build" in capsys.readouterr().out) == (not installed)


@pytest.mark.slow(except_for=["cu128-TORCH must be one of .*cu126.*, got 'cu128'"])
@pytest.mark.parametrize(
    ("build", "sentence"),
    [
        ("cpu", r"could not install torch==0.1\+cpu .* TORCH_INDEX"),
        ("auto", r"could not install torch==0.1\+cu126 .* TORCH_INDEX"),
        ("cu128", r"TORCH must be one of .*cu126.*, got 'cu128'"),
    ],
)
def test_a_build_that_is_needed_is_not_replaced_by_another(install, build, sentence):
    with pytest.raises(SystemExit, match=sentence):
        install({}, V100, build)


def test_an_installed_torch_build_is_never_replaced(install):
    assert install({"own": "cpu"}, H100) == install({}, V100) == install({}, None, "cuda") == "own 0.1"
    with pytest.raises(SystemExit, match=r"cu132 .*delete \.venv.*cu126"):
        install({}, V100, "cu126")
