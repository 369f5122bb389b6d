"""What a rank saves in a checkpoint, and when. `harness/core/checkpoints/` has the files.

state.py         `worker.state`: cuts the run into intervals, on whose ends all ranks agree
limits.py        decides whether the run ends before its samples are spent
checkpointer.py  saves a checkpoint between two intervals, and knows when the next is due
tracked.py       the objects that are saved
resumption.py    restores them, also in another layout
names.py         the names of the objects that the harness tracks itself
file_time.py     what reading and writing cost on each clock
counting.py      carries the rank's counts across checkpoints
"""
