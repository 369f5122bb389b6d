"""Carries out one run. Read `run.py` first: it shows the six steps, each of which has a file or a folder.

    1. build      build.py      building/     makes the `Setup` (setup.py) from the configuration
    2. check      check.py      checks/       refuses what cannot work
    3. baselines                baselines/    finds or trains the runs to compare with
    4. execute    execute.py    program/      lets the hardware run the workers
    5. evaluate   evaluate.py   evaluation/   turns snapshots into rows and a summary; advice/ adds what to try next
    6. record     record.py                   writes the files and the W&B run

`kinds.py` decides whether a run is an ordinary one. `prediction/` has what differs with fake tensors or `timed_as`.
`rates/` searches the learning rates that nobody gave, between steps 2 and 3.
`twin/` times a run's own step before `hardware=sim_here` simulates it.
`resume/` continues a run that a fault or a signal has ended.
"""

from twinclock_imports.shared_names import claim as _claim

_claim("algorithms")  # otherwise a user's algorithms/base.py could be imported in place of ours
