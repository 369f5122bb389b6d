"""Let a rank import the stand-ins as if their packages were installed, and load them as kernels of the Hub."""

import os
import re
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.metadata import Distribution, DistributionFinder
from pathlib import Path
from types import ModuleType
from typing import Any

from hardware.launcher.simulated.cuda.stand_ins import flash_2, flash_3, layers, padding
from hardware.launcher.simulated.timing.notes import note
from harness.environment.after_import import after_import
from harness.environment.patching import patch
from harness.errors import UserError

SWITCH = "TWINCLOCK_FLASH_ATTN"  # an environment variable; 0 leaves flash_attn and the Hub's kernels as they are
_VERSIONS = {"flash_attn": "2.8.3", "flash_attn_3": "3.0.0"}
_TOP_LEVEL = {"flash_attn": "flash_attn", "flash_attn_3": "flash_attn_3\nflash_attn_interface"}  # top_level.txt
_ON_THE_HUB = re.compile(r"[^/]+/(?:vllm-)?flash-att(?:n|ention)-?([23]?)")  # a repository; the group is its version


def _get_attributes(module: ModuleType, *names: str) -> dict[str, Any]:
    return {name: getattr(module, name) for name in names or module.__all__}


_MODULES: dict[str, dict[str, Any]] = {  # the attributes of each module that a script can import
    "flash_attn": _get_attributes(flash_2) | {"__version__": _VERSIONS["flash_attn"]},
    "flash_attn.flash_attn_interface": _get_attributes(flash_2),
    "flash_attn.bert_padding": _get_attributes(padding),
    "flash_attn.layers": {},
    "flash_attn.layers.rotary": dict.fromkeys(("apply_rotary_emb", "apply_rotary_emb_func"), layers.apply_rotary_emb),
    "flash_attn.ops": {},
    "flash_attn.ops.triton": {},
    "flash_attn.ops.triton.layer_norm": _get_attributes(layers, "layer_norm_fn", "rms_norm_fn", "RMSNorm"),
    "flash_attn_interface": _get_attributes(flash_3),
    "flash_attn_3": {"__version__": _VERSIONS["flash_attn_3"]},
    "flash_attn_3.flash_attn_interface": _get_attributes(flash_3),
}


class NoKernel(UserError, FileNotFoundError):
    """A kernel of the Hub has no stand-in; libraries catch this as they do a kernel without a build for their GPU."""


def install() -> None:
    """Put the stand-ins before any installed package, permanently."""
    if os.environ.get(SWITCH) != "0":
        sys.meta_path.insert(0, _StandInFinder())
        after_import("kernels", _replace_hub)


class _StandInFinder(DistributionFinder):
    """Finds and loads the modules of `_MODULES`. It also finds their distributions, where libraries read versions."""

    def find_spec(self, name: str, *_: Any) -> ModuleSpec | None:
        if name not in _MODULES or _is_beside_script(name.partition(".")[0]):
            return None
        return ModuleSpec(name, self, origin="a stand-in of Twinclock", is_package=True)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None  # Python then creates an ordinary module

    def exec_module(self, module: ModuleType) -> None:
        vars(module).update(_MODULES[module.__name__])
        if module.__name__ == "flash_attn":
            import_module("flash_attn.flash_attn_interface")

    def find_distributions(self, context: Any = None) -> Iterator[Distribution]:
        requested = getattr(context, "name", None)
        return (_Installed(name) for name in _VERSIONS if not requested or requested.lower().replace("-", "_") == name)


def _is_beside_script(name: str) -> bool:
    """Return whether the script has a file of this name beside it, such as an exercise's own `flash_attn.py`."""
    return Path(sys.path[0], f"{name}.py").exists()


class _Installed(Distribution):
    def __init__(self, name: str) -> None:
        self._files = {"METADATA": f"Name: {name}\nVersion: {_VERSIONS[name]}\n", "top_level.txt": _TOP_LEVEL[name]}

    def read_text(self, filename: str) -> str | None:
        return self._files.get(filename)

    def locate_file(self, path: Any) -> Any:
        return Path(__file__).parent / path


def _replace_hub(package: ModuleType) -> None:
    """Replace the functions of the package `kernels` that download, wherever it has imported them."""
    if not hasattr(package, "get_local_kernel"):  # a module of the script has this name
        return
    modules = [module for name, module in sys.modules.items() if name.partition(".")[0] == "kernels"]
    for name, new in (("get_kernel", _get_kernel), ("has_kernel", _has_kernel)):
        old = getattr(package, name)
        for module in modules:
            if vars(module).get(name) is old:
                patch(module, name, new)


def _has_kernel(repo_id: str, *arguments: Any, **options: Any) -> bool:
    return _ON_THE_HUB.fullmatch(repo_id) is not None


def _get_kernel(repo_id: str, *arguments: Any, **options: Any) -> ModuleType:
    if (match := _ON_THE_HUB.fullmatch(repo_id)) is None:
        raise NoKernel(
            f"the Hub's kernel {repo_id} cannot run on a simulated GPU, which has stand-ins for FlashAttention-2 and "
            "-3 only: use torch's operators"
        )
    note(f"the Hub's kernel {repo_id} was not downloaded: the script got a stand-in")
    kernel = ModuleType(repo_id)
    vars(kernel).update(_get_attributes(flash_3 if match[1] == "3" else flash_2), flash_attn_interface=kernel)
    return kernel
