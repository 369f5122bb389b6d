"""Install the build of torch that fits the NVIDIA driver and the GPUs of a Linux machine, or else the CPU build.

The Makefile runs this file in an empty environment, so it uses the standard library alone. It installs torch without
its dependencies. The next `pip install` keeps this build, and takes its CUDA libraries from pip's own sources.

If no build supports all GPUs, the one that supports most is installed. If the driver shows no GPU, as on a login node,
its version decides. If the CPU build cannot be downloaded, PyPI's much larger build replaces it.
"""

import argparse
import ctypes
import os
import platform
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.metadata import distributions
from pathlib import Path

INDEX = "https://download.pytorch.org/whl"  # has a package index for each build, such as /cpu and /cu126
RELEASE = "2.16.0"  # the version that constraints.txt pins; the tables below describe its builds
ON_PYPI = "cu132"  # the build that PyPI has, whose version lacks a suffix such as +cu132
# The compute capabilities that each build has kernels for, as in `torch.cuda.PYTORCH_RELEASES_CODE_CC`. If several
# builds fit equally well, the first wins: PyPI's, then the one that runs on most drivers.
KERNELS = {
    "cu132": {"x86_64": (75, 80, 86, 90, 100, 120), "aarch64": (80, 90, 100, 110, 120)},
    "cu126": {"x86_64": (50, 60, 70, 75, 80, 86, 90), "aarch64": (80, 90)},
    "cu130": {"x86_64": (75, 80, 86, 90, 100, 120), "aarch64": (80, 90, 100, 110, 120)},
    "cu134": {"x86_64": (75, 80, 86, 90, 100, 120), "aarch64": (80, 90, 100, 110, 120)},
    "cu135": {"x86_64": (75, 80, 86, 90, 100, 120), "aarch64": (80, 90, 100, 110, 120)},
}
INTEGRATED = (53, 62, 72, 87)  # Jetson's older GPUs, which cannot run the kernels of other GPUs
# From https://docs.nvidia.com/deploy/cuda-compatibility/minor-version-compatibility.html
FIRST_DRIVER = {12: 525, 13: 580}  # the first driver for each major version of CUDA; it runs all minor versions
_CAPABILITY_ATTRIBUTES = (75, 76)  # CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR and _MINOR


@dataclass(frozen=True)
class FoundGpu:
    """A GPU, with its compute capability as in sm_86."""

    name: str
    capability: int

    def __str__(self) -> str:
        return f"{self.name} (compute capability {self.capability / 10})"


@dataclass(frozen=True)
class NvidiaDriver:
    """An NVIDIA driver, with the newest version of CUDA that it supports and the GPUs that it shows."""

    cuda: tuple[int, int]
    gpus: tuple[FoundGpu, ...] = ()

    def __str__(self) -> str:
        return f"the NVIDIA driver for CUDA {self.cuda[0]}.{self.cuda[1]}"


def find_driver(library: str = "libcuda.so.1") -> NvidiaDriver | None:
    """Return the NVIDIA driver, or None without one. It lists no GPUs if `cuInit` fails, as on login nodes."""
    version = ctypes.c_int()  # 12040 stands for CUDA 12.4
    count = ctypes.c_int()
    try:
        cuda = ctypes.CDLL(library)
        # Each function of the driver returns 0 on success. The CUDA toolkit's stub library fails here.
        if cuda.cuDriverGetVersion(ctypes.byref(version)) or not version.value:
            return None
        has_failed = cuda.cuInit(0) or cuda.cuDeviceGetCount(ctypes.byref(count))
        gpus = [] if has_failed else [_read_gpu(cuda, number) for number in range(count.value)]
    except OSError, AttributeError:
        return None
    return NvidiaDriver((version.value // 1000, version.value % 1000 // 10), tuple(filter(None, gpus)))


def _read_gpu(cuda: ctypes.CDLL, number: int) -> FoundGpu | None:
    device = ctypes.c_int()
    name = ctypes.create_string_buffer(256)
    parts = (ctypes.c_int(), ctypes.c_int())  # the major and the minor compute capability
    if cuda.cuDeviceGet(ctypes.byref(device), number) or cuda.cuDeviceGetName(name, len(name), device):
        return None
    for part, attribute in zip(parts, _CAPABILITY_ATTRIBUTES, strict=True):
        if cuda.cuDeviceGetAttribute(ctypes.byref(part), attribute, device):
            return None
    return FoundGpu(name.value.decode(errors="replace"), 10 * parts[0].value + parts[1].value)


def fitting_build(driver: NvidiaDriver, machine: str) -> str | None:
    """Return the CUDA build that runs on a driver and supports most of its GPUs, or None if none supports any.

    Args:
        machine: the architecture of the CPU, as `platform.machine` names it.
    """
    builds = [build for build in KERNELS if machine in KERNELS[build] and _parse_cuda_major(build) <= driver.cuda[0]]
    num_supported = {build: sum(_supports(build, machine, gpu) for gpu in driver.gpus) for build in builds}
    best = max(builds, key=lambda build: num_supported[build], default=None)
    if best and driver.gpus and num_supported[best] == 0:
        return None
    return best


def why_none_fits(driver: NvidiaDriver, machine: str) -> str:
    """Return why no CUDA build fits, and what would help."""
    newest = NvidiaDriver((max(FIRST_DRIVER), 0), driver.gpus)
    if fitting_build(newest, machine) is None:
        gpu_names = _format_gpus(driver.gpus) or "GPUs"
        return f"no CUDA build of torch {RELEASE} supports {gpu_names} on {machine}: build torch from source for it"
    major = min(cuda for cuda in FIRST_DRIVER if fitting_build(NvidiaDriver((cuda, 0), driver.gpus), machine))
    return f"no CUDA build of torch {RELEASE} fits {driver}: update the driver to {FIRST_DRIVER[major]} or newer"


def choose(driver: NvidiaDriver | None, machine: str) -> tuple[str, str]:
    """Return the build for a machine, and the reason for it."""
    if driver is None:
        return "cpu", "there is no NVIDIA driver; for the GPUs of other nodes, delete .venv and run make TORCH=cuda"
    build = fitting_build(driver, machine)
    if build is None:
        return "cpu", f"{why_none_fits(driver, machine)} (make keeps the cpu build until you delete .venv)"
    if not driver.gpus:
        low, *_, high = KERNELS[build][machine]
        supports = f"the build supports compute capabilities {low / 10} to {high // 10}.x, and TORCH= chooses another"
        return build, f"it fits {driver}, which shows no GPU here; {supports}"
    supported = [gpu for gpu in driver.gpus if _supports(build, machine, gpu)]
    unsupported = _format_gpus([gpu for gpu in driver.gpus if gpu not in supported])
    remark = f"; no build also supports {unsupported}, so hide it with CUDA_VISIBLE_DEVICES" if unsupported else ""
    return build, f"it fits {driver} and {_format_gpus(supported)}{remark}"


def _parse_cuda_major(build: str) -> int:
    return int(build.removeprefix("cu")) // 10  # cu126 is CUDA 12.6


def _supports(build: str, machine: str, gpu: FoundGpu) -> bool:
    """Return whether a build has kernels that a GPU can run. One of capability 86 runs those for 80 to 86."""
    kernels = KERNELS[build][machine]
    capability = gpu.capability
    return capability not in INTEGRATED and any(capability // 10 * 10 <= kernel <= capability for kernel in kernels)


def _format_gpus(gpus: Sequence[FoundGpu]) -> str:
    return " and ".join(dict.fromkeys(map(str, gpus)))


def main(arguments: Sequence[str]) -> None:
    """Parse the command line, and install torch."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("constraints", type=Path, help="a file with a line torch==VERSION")
    parser.add_argument("--build", default="auto", help="auto, cpu, cuda for PyPI's build, or a name such as cu126")
    parser.add_argument("--index", default=INDEX, help="where to look if pip's sources do not have the build")
    options = parser.parse_args(arguments)
    if options.build not in (names := ("auto", "cpu", "cuda", *sorted(KERNELS))):
        sys.exit(f"error: TORCH must be one of {', '.join(names)}, got {options.build!r}")
    (pin,) = (line for line in options.constraints.read_text().split() if line.startswith("torch=="))
    if sys.platform == "linux":
        requested = ON_PYPI if options.build == "cuda" else options.build
        _ensure_installed(pin.removeprefix("torch=="), requested, options.index)
    elif options.build not in ("auto", "cpu"):  # pip installs PyPI's only build with the other dependencies
        sys.exit(f"error: TORCH={options.build} needs Linux, since torch has no CUDA build for macOS: leave out TORCH")


def _ensure_installed(version: str, requested: str, index: str) -> None:
    """Install a version of torch in the build that was asked for, unless it is installed."""
    if installed := _find_installed_build(version):
        if requested not in ("auto", installed):  # the libraries of CUDA 12 and 13 would overwrite each other's files
            sys.exit(f"error: the {installed} build of torch is installed: delete .venv to change to {requested}")
        return
    os.environ.pop("CUDA_VISIBLE_DEVICES", None)  # the environment must also work when other GPUs are visible
    build, reason = requested, "TORCH asks for it"
    if requested == "auto":
        build, reason = choose(find_driver(), platform.machine())
    print(f"installing the {build} build of torch {version}, since {reason}", flush=True)
    if any(_install(*source) for source in _list_sources(version, build, index)):
        return
    missing = f"pip could not install torch=={version}+{build} from its own sources or from {index}"
    if requested != "auto":
        sys.exit(f"error: {missing}: name a mirror in TORCH_INDEX, or leave out TORCH")
    if build != "cpu":
        sys.exit(f"error: {missing}: name a mirror in TORCH_INDEX, or do without GPUs and take PyPI's by TORCH=cuda")
    print(f"note: {missing}: taking PyPI's build, which needs about 6 GB")


def _find_installed_build(version: str) -> str | None:
    versions = (package.version.partition("+") for package in distributions(name="torch"))  # such as 2.16.0+cu126
    builds = {release: build for release, _, build in versions}
    return (builds[version] or ON_PYPI) if version in builds else None


def _list_sources(version: str, build: str, index: str) -> list[list[str]]:
    """Return pip's arguments for each place that may have a build, its own sources first."""
    pin = f"torch=={version}+{build}"
    default_pin = f"torch==={version}" if build == ON_PYPI else pin  # == would also match VERSION+cpu
    urls = [f"{index.rstrip('/').removesuffix('/cpu')}/{build}"]  # `index` may be the CPU build's, or its parent
    if index not in (INDEX, *urls):
        urls.append(index)  # a mirror of one build's index may have any name
    return [[default_pin], *([pin, "--index-url", url, "--retries=1", "--timeout=15"] for url in urls)]


def _install(*arguments: str) -> bool:
    """Install torch with pip, and return whether that worked. Its dependencies are installed later."""
    command = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--no-deps", *arguments]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


if __name__ == "__main__":
    main(sys.argv[1:])
