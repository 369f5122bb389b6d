"""Step 5: evaluates the snapshots of a run, during training and after it, and judges the result."""
