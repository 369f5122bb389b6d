"""The functions of NVIDIA's libdevice that torch has too, computed in float64."""

import re
from collections.abc import Callable, Sequence

import numpy as np
import torch

from hardware.launcher.simulated.cuda.refusals import refused

_SAME = (  # the functions that have the same name in libdevice and in torch
    "abs acos acosh asin asinh atan atan2 atanh ceil copysign cos cosh erf erfc erfinv exp exp2 expm1 floor fmod hypot "
    "isinf isnan ldexp lgamma log log10 log1p log2 pow rsqrt signbit sin sinh sqrt tan tanh trunc"
)
_FUNCTIONS: dict[str, Callable[..., torch.Tensor]] = {
    **{name: getattr(torch, name) for name in _SAME.split()},
    **dict.fromkeys(("rint", "llrint", "nearbyint", "float2int_rn"), torch.round),
    **dict.fromkeys(("round", "llround"), lambda x: (x.abs() + 0.5).floor().copysign(x)),  # ties go away from zero
    **dict.fromkeys(("finite", "isfinite"), torch.isfinite),
    **dict.fromkeys(("divide", "fdivide", "div_rn"), torch.div),
    "add_rn": torch.add,
    "sub_rn": torch.sub,
    "mul_rn": torch.mul,
    "rcp_rn": torch.reciprocal,
    "sqrt_rn": torch.sqrt,
    "powi": torch.pow,
    "erfcx": torch.special.erfcx,
    "normcdf": torch.special.ndtr,
    "normcdfinv": torch.special.ndtri,
    "exp10": lambda x: 10**x,
    "fma": lambda x, y, z: x * y + z,
    "saturate": lambda x: x.clamp(0, 1),
}


def computed(symbol: str, arguments: Sequence[np.ndarray]) -> np.ndarray:
    """Return the values of a function, given its symbol, such as `__nv_tanhf` or `__nv_fdiv_rn`."""
    name = re.sub(r"^__nv_(fast_)?", "", symbol)
    # An f (float) or d (double) at either end may give the type, as in `tanhf`, or belong to the name, as in `erf`.
    spellings = [name, name[:-1] if name.endswith(("f", "d")) else name]
    spellings += [spelling[1:] for spelling in spellings if spelling.startswith(("f", "d"))]
    for candidate in spellings:
        if candidate in _FUNCTIONS:
            tensors = [torch.from_numpy(np.array(array, np.float64)) for array in arguments]
            return _FUNCTIONS[candidate](*tensors).numpy()
    refused(f"libdevice's function {symbol}", "compute it from the functions of tl.math")()
