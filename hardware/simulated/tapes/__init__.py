"""Times one training on several machines: records what each rank asks of the simulator, and plays that elsewhere.

tape.py       what a tape holds
recording.py  which calls are requests, and which spoil a tape
writer.py     writes the requests of one rank
playing.py    makes the same requests on another machine, and compares the answers

A rank learns about time only from the answers to its requests, such as the sender of a message or a vote to stop. If
all answers are the same on another machine, the ranks would compute the same values there, so the play has the times
of a true run. At the first different answer the play fails, and the run has to train. No algorithm declares anything.

No request shows that a rank reads a tensor which an unfinished exchange may write, as before the `wait` of an `irecv`.

`harness/commands/sweeps/taped_job.py` uses this package. The tapes of `prediction/replay/` do another job: they repeat
a block within one run on fake tensors, with its memory and without answers.
"""
