"""cloudpickle for `torch.save`, extended to parametrized modules, which torch refuses to pickle."""

from typing import Any

import cloudpickle
from torch import nn
from torch.nn.utils import parametrize

from harness.environment.torch_private import _inject_new_class, _inject_property


class Pickler(cloudpickle.Pickler):
    """Writes a module with `weight_norm` or the like as its original class, its state and its parametrized names."""

    def reducer_override(self, obj: Any) -> Any:
        """Return how to rebuild a parametrized module. Other objects are left to cloudpickle."""
        if not (isinstance(obj, nn.Module) and "parametrizations" in vars(obj).get("_modules", ())):
            return super().reducer_override(obj)
        original: Any = parametrize.type_before_parametrizations(obj)
        return parametrized, (original, [*vars(obj)["_modules"]["parametrizations"]]), original.__getstate__(obj)


def parametrized(original: type[nn.Module], names: list[str]) -> nn.Module:
    """Return a module without state, of the class that `register_parametrization` makes for these tensors."""
    module = original.__new__(original)
    _inject_new_class(module)
    for name in names:
        _inject_property(module, name)
    return module
