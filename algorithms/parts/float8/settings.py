"""The settings of algorithms that can train in float8."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, replace

from algorithms.base import Preflight
from algorithms.parts.float8.recipes import ScalingRecipe, recipe_of
from algorithms.parts.split_models.setting_names import NamedSettings, SettingNames
from harness.problems.base import Problem
from harness.rules import optional
lazy from algorithms.parts.float8.layers import check_layers  # it imports FSDP, which is slow


@dataclass(frozen=True)
class Float8Settings(NamedSettings):
    """Whether and where matmuls are in float8.

    Args:
        float8: a float8 recipe of `recipes.py`; true for tensorwise, and false for none.
        float8_skip: name patterns of the modules that are not converted to float8.
    """

    _: KW_ONLY
    float8: bool | str = optional(False)
    float8_skip: list[str] = optional([])

    def __post_init__(self) -> None:
        super().__post_init__()
        recipe_of(self.float8, f"{self.setting_names.prefix}.float8")

    def with_float8(self, preflight: Preflight, problem: Problem) -> Preflight:
        """Add the float8 recipe and its warnings to a preflight."""
        return add_float8(preflight, problem, self.float8_recipe, self.float8_skip, self.setting_names)

    @property
    def float8_recipe(self) -> ScalingRecipe | None:
        """The float8 recipe that `float8` names; None without float8."""
        return recipe_of(self.float8)


def add_float8(
    preflight: Preflight, problem: Problem, recipe: ScalingRecipe | None, skipped: Sequence[str], names: SettingNames
) -> Preflight:
    """Return a preflight with a float8 recipe and its warnings."""
    if recipe is None:
        no_effect = [f"{names.prefix}.float8_skip has no effect: {names.prefix}.float8 is false"] if skipped else []
        return replace(preflight, notes=[*preflight.notes, *no_effect])
    no_effect = check_layers(problem, recipe, skipped, names)
    return replace(preflight, notes=[*preflight.notes, *no_effect], float8=None if no_effect else recipe.name)
