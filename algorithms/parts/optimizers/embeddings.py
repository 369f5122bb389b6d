"""Tells an optimizer which parameters of a model are embeddings."""

from dataclasses import replace
from typing import Any

from algorithms.base import Algorithm
from algorithms.parts.optimizers.torch_optimizers import Muon
from harness.inspection.traits import embeddings_of
from harness.problems.base import Problem
from harness.problems.outline import shapes_of


def name_embeddings(algorithm: Algorithm, problem: Problem) -> Algorithm:
    """Return the algorithm with the model's embeddings added to Muon's `adamw_names`. Muon sees no modules."""
    changed: dict[str, Any] = {}
    for field, muon in vars(algorithm).items():
        if isinstance(muon, Muon):
            names = embeddings_of(shapes_of(problem)) if problem.is_fake else problem.traits.embeddings
            changed[field] = replace(muon, adamw_names=list(dict.fromkeys([*muon.adamw_names, *names])))
    return replace(algorithm, **changed) if changed else algorithm
