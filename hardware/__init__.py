"""The hardware on which workers run, real or simulated, and the clock that times them."""

from twinclock_imports.shared_names import share as _share

_share(__name__)  # a user's package may have this name too, and then replaces this module: define nothing here
