"""The hardware on which workers run, real or simulated, and the clock that times them.

base.py     `Hardware`, the interface that the runner uses
real/       threads, processes, GPUs and launched jobs
simulated/  models of machines and clusters
launcher/   runs a user's own script on either of them

The other files hold what real and simulated hardware share.
"""

from twinclock_imports.shared_names import share as _share

_share(__name__)  # a user's package may have this name too, and then replaces this module: define nothing here
