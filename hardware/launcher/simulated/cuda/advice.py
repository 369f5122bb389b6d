"""Say what to do where a script needs a real GPU."""

_KERNELS = (
    "a CUDA kernel of your own cannot run on a simulated GPU, whose values the CPU computes: use torch's operators, "
    "such as scaled_dot_product_attention"
)
_TRITON = "triton's kernels cannot run on a simulated GPU: install it if it is only imported, else do without them"
_MODULES = {"triton": _TRITON} | dict.fromkeys(("apex", "cupy", "flash_attn", "flash_attn_2_cuda"), _KERNELS)


def advice(error: Exception) -> str:
    """Return advice to put behind the message of an error, or nothing unless the script needs a real GPU.

    >>> advice(ModuleNotFoundError("No module named 'triton'", name="triton"))
    " (triton's kernels cannot run on a simulated GPU: install it if it is only imported, else do without them)"
    >>> advice(ValueError("no data"))
    ''
    """
    found = _MODULES.get((getattr(error, "name", None) or "").partition(".")[0])
    if isinstance(error, OSError) and "CUDA_HOME" in str(error):
        found = _KERNELS
    if isinstance(error, RuntimeError) and "active drivers" in str(error):  # triton finds no GPU
        found = _KERNELS
    return f" ({found})" if found else ""
