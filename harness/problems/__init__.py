"""Problems: functions to minimise, and their data.

The contract is `base.py`, with `data.py` and `batch.py` for its samples, `layered.py` for models that can be split, and
`native_loss.py` for compiled gradients. `dry_runs.py`, `on_meta.py`, `outline.py` and `without_values.py` find out
what a problem's model does before a run, and `findings.py` hands the results on.

    built_in/    the problems that bring their own model and data
    users/       the problems that train a user's model, dataset or table

Both kinds use the other folders, each of which says in its `__init__.py` what it has.
"""
