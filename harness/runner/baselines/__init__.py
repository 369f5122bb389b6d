"""Step 3: finds or trains the runs that a run is compared with. `comparison.py` leads through this step.

`setups.py` says what a baseline trains, `origin.py` has its key, and `search.py` finds or trains it. `retiming.py`
gives a real one its time in this command. `rates/tuned_baseline.py` tunes it.
"""
