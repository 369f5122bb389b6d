"""The harness: composes an Algorithm, a Problem and a Hardware; measures, records and compares."""

from twinclock_imports.shared_names import share as _share

_share(__name__)  # a user's package of this name may replace this module, so define nothing here
