"""What a rank saves in a checkpoint, and when. `harness/core/checkpoints/` has the files.

state.py     `worker.state`: decides when to save
tracked.py   the objects that are saved and restored
counting.py  carries the rank's counts across checkpoints
"""
