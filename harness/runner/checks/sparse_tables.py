"""Warns if a run treats a table with sparse gradients as dense, and refuses what `SparseAdam` cannot do."""

from collections.abc import Collection, Mapping

import torch

from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.parameter_groups import selects
from algorithms.parts.sparse.optimizer import is_sparse_adam
from harness.errors import UserError, require
from harness.runner.program.sparse_tables import explain_dense_gradients, find_sparse_tables, may_have_tables
from harness.runner.setup import Setup

# These options of Adam are missing in SparseAdam, which would ignore them in a group.
_ONLY_DENSE = ("weight_decay", "amsgrad")


def check_sparse_tables(setup: Setup) -> list[str]:
    """Return one warning if the time of a run grows with a table that the model has made sparse.

    Raises:
        UserError: if `SparseAdam` would get no sparse gradients.
    """
    notes = _warn_about_tables(setup) if may_have_tables(setup) else []
    for name, optimizer in vars(setup.algorithm).items():
        if is_sparse_adam(optimizer) and not find_sparse_tables(setup):
            cause = notes[0] if notes else "the model has none: give an embedding sparse=True"
            needs = f"algorithm.{name} is SparseAdam, which needs sparse gradients"
            raise UserError(f"{needs}, and {cause}; or use torch.optim.Adam")
    return notes


def check_sparse_adam(
    field: str, optimizer: Optimizer, shapes: Mapping[str, torch.Size], tables: Collection[str]
) -> None:
    """Refuse options that `SparseAdam` lacks for the sparse `tables`. Dense parameters get `Adam`, which has them."""
    dense = next((name for name in shapes if name not in tables), "head.*")  # an example for the message
    group = f'{{names: ["{dense}"], weight_decay: {optimizer.weight_decay:g}}}'
    rule = f"must be 0, since SparseAdam cannot decay its tables: give dense parameters {field}.groups such as {group}"
    require(not optimizer.weight_decay, f"{field}.weight_decay", rule, optimizer.weight_decay)
    for table in tables:
        table_group = next((keys for keys in optimizer.groups if selects(keys, table, shapes[table])), {})
        for key in filter(table_group.get, _ONLY_DENSE):  # the dense-only options that the group turns on
            cause = f"{field}.groups gives {key}={table_group[key]} to the table {table}, but SparseAdam lacks it"
            raise UserError(f"{cause}: let that group select only dense parameters")


def _warn_about_tables(setup: Setup) -> list[str]:
    problem = setup.problem
    tables = problem.traits.sparse
    if tables and not find_sparse_tables(setup):
        return [f"each step goes over all rows of the sparse table {tables[0]}, as {explain_dense_gradients(setup)}"]
    for name in problem.traits.densified:  # embeddings with `sparse=True` whose gradient is dense
        cause = "the model or the loss also uses it as a whole: give that use a parameter of its own"
        return [f"each step goes over all rows of the sparse table {name}, as {cause}"]
    sharing = setup.algorithm.known_settings.sharing
    if tables and sharing != "shared":
        fix = "raise algorithm.merge_every, or set algorithm.sharing=shared"
        return [f"each merge of algorithm.sharing={sharing} goes over all rows of the sparse table {tables[0]}: {fix}"]
    return []
