"""Step 3: finds or trains the runs that a run is compared with. `comparison.py` leads through this step."""
