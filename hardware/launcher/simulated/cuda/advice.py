"""Say what to do where a script needs a real GPU."""

OWN_KERNELS = "use torch's operators or a Triton kernel instead"
_KERNELS = f"CUDA code cannot run on a simulated GPU, whose values the CPU computes: {OWN_KERNELS}"
_FLASH = (
    "simulated GPUs have stand-ins for flash_attn's attention functions, bert_padding, apply_rotary_emb and "
    f"layer_norm_fn only: {OWN_KERNELS}, or set TWINCLOCK_FLASH_ATTN=0 if the script can do without the package"
)
_MODULES = {
    "triton": "simulated GPUs interpret Triton's kernels, but need the package: pip install triton",
    **dict.fromkeys(("flash_attn", "flash_attn_3", "flash_attn_interface", "flash_attn_2_cuda"), _FLASH),
    **dict.fromkeys(("apex", "cupy", "pycuda", "transformer_engine"), _KERNELS),
}
_NEEDS_CUDA = ("CUDA_HOME", "unable to compile CUDA", "libcuda.so", "libcudart", "libnvrtc")  # words in errors


def advice(error: Exception) -> str:
    """Return advice to put behind the message of an error, or nothing unless the script needs a real GPU.

    >>> advice(ModuleNotFoundError("No module named 'triton'", name="triton"))
    " (simulated GPUs interpret Triton's kernels, but need the package: pip install triton)"
    >>> advice(ValueError("no data"))
    ''
    """
    hint = _MODULES.get((error.name or "").partition(".")[0]) if isinstance(error, ImportError) else None
    if isinstance(error, AttributeError) and str(error).startswith("module 'flash_attn"):
        hint = _FLASH
    if any(words in str(error) for words in _NEEDS_CUDA):
        hint = _KERNELS
    return f" ({hint})" if hint else ""
