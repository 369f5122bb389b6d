"""What a rank saves in a checkpoint, and when. `harness/core/checkpoints/` has the files.

An *interval* is the training between two checkpoints. To *track* an object is to have it saved and restored. The
algorithm tracks its own objects, and the harness those that are called the *runtime*, such as the sampler.

Each rank has one `State`, which knows whether the present interval has ended, and agrees on that with the other ranks
through the run's counters. Its `Tracked` has the objects, and its `Checkpointer` knows when the next checkpoint is due.
In a resumed run, a `Resumption` has the saved states that are not restored yet.

state.py         `worker.state`: cuts the run into intervals, on whose ends all ranks agree
limits.py        decides whether the run ends before its samples are spent
checkpointer.py  saves a checkpoint between two intervals, and knows when the next is due
tracked.py       the objects that are saved
resumption.py    restores them, also in another layout
names.py         the names of the objects that the harness tracks itself
file_time.py     what reading and writing cost on each clock
counting.py      carries the rank's counts across checkpoints
"""
