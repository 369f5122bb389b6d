"""The commands that users type. Each has a file or a folder, and `dispatch.py` chooses among them."""

from twinclock_imports.shared_names import claim as _claim

_claim("algorithms")  # otherwise a user's algorithms/base.py could be imported in place of ours
