"""Records equal work on fake tensors once, and replays it. That saves host time, and gives the same times and memory.

    tape, device    what a rank tells its device, and a device that records and plays it
    steps           replays whole steps, which algorithms declare equal
    passes          replays whole passes over micro-batches, which algorithms declare equal
    blocks, dry_run replay the equal blocks of a model inside the other passes; `signature` says which are equal
    bursts, links   evaluate a tape in one loop, with the collectives that have their links to themselves

A block is replayed if it returns one new tensor, keeps no tensor, shares no parameter, and draws no random number in
Python, but not under DDP or a zero-bubble schedule. Times and memory are those of the full simulation, with the one
exception that links.py describes.

Work that cannot be recorded is run. If an assumption turns out wrong later, the run begins again without replay.
"""
