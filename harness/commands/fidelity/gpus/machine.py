"""The GPUs of this machine, and the simulated hardware that is most like them."""

import os
import platform
import re
import subprocess
from dataclasses import dataclass
from typing import Any

from hardware.real.cores import cuda
from hardware.real.gpus import Gpus
from harness.environment.system import allowed_cpus, processor
from harness.records.manifest import versions

_FILES = {  # options of hardware/compute, by a pattern of the name that the driver reports
    r"\bB200\b": "b200",
    r"\bGB200\b": "gb200",
    r"\bH200\b": "h200",
    r"\bH100\b": "h100",
    r"\bA100\b.*40GB": "a100_40gb",
    r"\bA100\b": "a100",
    r"\bL40S\b": "l40s",
    r"\b4090\b": "rtx4090",
    r"\bT4\b": "t4",
    r"\bV100\b": "v100",
}
# For any other GPU, the option of hardware/compute by CUDA's compute capability.
_NEAREST = {7.0: "v100", 7.5: "t4", 8.0: "a100", 8.6: "rtx4090", 9.0: "h100", 10.0: "b200", 12.0: "rtx4090"}
PCIE_BYTES_PER_S = 2.4e10  # PCIe 4 x16, as in conf/hardware/sim_pcie_a100.yaml


@dataclass(frozen=True)
class GpuMachine:
    """The description of this machine in a report.

    Args:
        facts: versions, the processor, and the variables that NCCL and CUDA read.
        topology: the table of `nvidia-smi topo -m`; "" if there is none.
        is_exclusive: whether a GPU admits only one process, so that ranks cannot share it.
    """

    devices: list[cuda.CudaDevice]
    facts: dict[str, Any]
    topology: str
    is_exclusive: bool = False

    @classmethod
    def here(cls) -> GpuMachine:
        """Describe this machine. This initialises CUDA, so processes that are forked afterwards cannot use CUDA.

        Raises:
            UserError: if torch can use no GPU.
        """
        Gpus(None, "nccl", 1, 1.0).check_there()
        facts = {**versions(), **cuda.versions(), "system": f"{platform.system()} {platform.machine()}"}
        facts |= {"processor": f"{processor()}, {len(allowed_cpus())} usable CPUs"}
        prefixes = ("NCCL_", "TORCH_NCCL_", "NVIDIA_TF32_OVERRIDE", "PYTORCH_CUDA_ALLOC_CONF", "CUDA_LAUNCH_BLOCKING")
        facts |= {name: value for name, value in sorted(os.environ.items()) if name.startswith(prefixes)}
        return cls(cuda.devices(), facts, _read_topology(), cuda.is_exclusive())

    def twin(self) -> list[str]:
        """Return the overrides of the simulated twin."""
        compute = f"hardware/compute={self._known or self._nearest}"
        links = [f"hardware.network.devices_per_host={max(8, len(self.devices))}"]
        if re.search(r"\bNV\d+\b", self.topology):  # some GPUs are connected by NVLink
            return ["hardware=sim_dgx", compute, *links]
        links += [f"hardware.network.inside_bandwidth_bytes_per_s={PCIE_BYTES_PER_S:.0f}"]
        return ["hardware=sim_pcie_a100", compute, *links]

    def doubts(self) -> list[str]:
        """Return the ways in which the simulated twin may differ from this machine, one sentence each."""
        gpu_name = self.devices[0].name
        doubts = []
        if not self._known:
            doubts += [f"no file in conf/hardware/compute describes {gpu_name}: predictions are for {self._nearest}"]
        elif "PCIE" in gpu_name.upper() or "NVL" in gpu_name:
            doubts += [f"the file {self._known} describes the SXM version of {gpu_name}"]
        if len({device.name for device in self.devices}) > 1:
            doubts += [f"the GPUs differ, and predictions take all for {gpu_name}"]
        if not self.topology and len(self.devices) > 1:
            doubts += ["nvidia-smi gave no topology, so predictions assume PCIe"]
        return doubts

    @property
    def _known(self) -> str:
        return next((name for pattern, name in _FILES.items() if re.search(pattern, self.devices[0].name)), "")

    @property
    def _nearest(self) -> str:
        not_newer = [capability for capability in _NEAREST if capability <= float(self.devices[0].capability)]
        return _NEAREST[max(not_newer, default=7.0)]


def _read_topology() -> str:
    try:
        table = subprocess.run(["nvidia-smi", "topo", "-m"], capture_output=True, text=True, check=True, timeout=30)
    except OSError, subprocess.SubprocessError:
        return ""
    return re.sub(r"\x1b\[[0-9;]*m", "", table.stdout).partition("Legend")[0].rstrip().strip("\n").expandtabs()
