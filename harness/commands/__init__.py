"""The roof: what users type. Each command has a file or a folder, and `dispatch.py` chooses among them."""

from twinclock_imports.shared_names import claim as _claim

_claim("algorithms")  # or a user's algorithms/base.py could be imported in place of ours
