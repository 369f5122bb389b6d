"""The base class of algorithms that train one model, which `parallelize` splits among all workers."""

from abc import ABC
from dataclasses import dataclass
from typing import override

from algorithms.base import Preflight
from algorithms.parts.parallelize.checks import check_parallelism
from algorithms.parts.parallelize.memory import find_split_savings
from algorithms.parts.parallelize.settings import SplitSettings
from algorithms.parts.split_models.split_algorithm import SplitAlgorithm
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.problems.base import Problem


@dataclass(frozen=True)
class ParallelizedAlgorithm(SplitAlgorithm, SplitSettings, ABC):
    """An algorithm that defines `describe_split` and `train`. Its checks and its advice follow from the first."""

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        return check_parallelism(self, problem, self.describe_split(num_workers))

    @override
    def suggest_savings(self, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
        split_savings = find_split_savings(self, problem, num_workers, self.batch_size, use)
        return split_savings + super().suggest_savings(problem, num_workers, use)
