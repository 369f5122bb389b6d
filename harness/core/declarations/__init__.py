"""What an algorithm tells the harness and the hardware about itself, beyond its calls of `torch.distributed`.

preflight.py     how its workers divide the work, and what else is known before the run
memory_use.py    which of its settings would save memory
repeats.py       which passes and steps do equal work
inner_work.py    which work lies inside a replica
headers.py       which values of a message the receiver reads
permutations.py  that each rank sends to one other rank
deferred.py      which checks of a GPU's values can wait
"""
