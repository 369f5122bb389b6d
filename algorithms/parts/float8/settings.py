"""The settings of algorithms that can train in float8."""

from dataclasses import KW_ONLY, dataclass, replace
from typing import ClassVar

from algorithms.base import Preflight
from algorithms.parts.float8.recipes import Recipe, recipe_of
from harness.problems.base import Problem
from harness.rules import Component, optional


@dataclass(frozen=True)
class Float8Settings(Component):
    """Whether and where matmuls are in float8.

    Args:
        float8: a recipe of `recipes.py`; true for tensorwise, and false for none.
        float8_skip: name patterns of the modules that are not converted to float8.
    """

    float8_field: ClassVar[str] = "algorithm.float8"

    _: KW_ONLY
    float8: bool | str = optional(False)
    float8_skip: list[str] = optional([])

    def __post_init__(self) -> None:
        super().__post_init__()
        recipe_of(self.float8, self.float8_field)

    def with_float8(self, preflight: Preflight, problem: Problem) -> Preflight:
        """Add the float8 recipe and its warnings to a preflight."""
        if (recipe := self.float8_recipe) is None:
            idle = ["algorithm.float8_skip has no effect: algorithm.float8 is false"] if self.float8_skip else []
            return replace(preflight, notes=[*preflight.notes, *idle])
        from algorithms.parts.float8.layers import check_layers  # noqa: PLC0415 - it imports FSDP, which is slow

        idle = check_layers(problem, recipe, self.float8_skip)
        return replace(preflight, notes=[*preflight.notes, *idle], float8=None if idle else recipe.name)

    @property
    def float8_recipe(self) -> Recipe | None:
        """The recipe that `float8` names; None without float8."""
        return recipe_of(self.float8)
