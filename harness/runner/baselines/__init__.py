"""Step 3: finds or trains the runs that a run is compared with. `comparison.py` leads through this step.

A baseline is a curve, which lasts, and a speed, which is measured beside each real run.

the curve   `setups.py` says what a baseline trains, `origin.py` has its key, and `search.py` finds or trains it
the speed   `retiming.py` measures it, by repetitions or by `slices.py`. A twin has its own in `twin_curve.py`
"""
