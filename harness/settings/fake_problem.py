"""Builds a problem, and supports the setting `fake` also for classes that have no such field."""

import re
from dataclasses import fields, is_dataclass
from typing import Any

from omegaconf import DictConfig, OmegaConf

from harness.errors import UserError, require
from harness.problems.base import Problem
from harness.settings.build import build, target_class
lazy from harness.problems.without_values import without_values  # torch's flop counter loads slowly


def built_problem(node: DictConfig) -> Any:
    """Return the component that a node of the group `problem` describes."""
    if "fake" not in node or _has_fake_field(node):
        return build(node, "problem")
    require(isinstance(node.fake, bool), "problem.fake", "must be true or false", node.fake)
    settings: Any = OmegaConf.to_container(node, resolve=True)
    problem = build(OmegaConf.create({key: value for key, value in settings.items() if key != "fake"}), "problem")
    if not (node.fake and isinstance(problem, Problem)) or problem.is_fake:
        return problem
    return without_values(problem)


def built_large_problem(node: Any) -> Problem:
    """Return the problem that `timed_as` describes. Errors name its settings as the user types them."""
    rule = "must be an option such as transformer_8b"
    require(isinstance(node, DictConfig) and "_target_" in node, "timed_as", rule, node)
    try:
        problem = built_problem(node)
    except UserError as error:
        raise UserError(re.sub(r"\bproblem(?=[. ])", "timed_as", str(error))) from error
    require(isinstance(problem, Problem), "timed_as._target_", "must name a problem", node["_target_"])
    return problem


def _has_fake_field(node: DictConfig) -> bool:
    kind = target_class(node, "problem")
    return is_dataclass(kind) and any(field.name == "fake" for field in fields(kind))
