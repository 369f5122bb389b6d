"""Runs workers on ranks that a launcher such as torchrun has started, on one host or several.

The *world* is all ranks of the launcher. Rank 0 is the *leader*, which also trains, and the others are *followers*.
They talk through the *store*, a TCP server of keys and values. Each rank puts its `Card` there, which describes its
host. The leader answers with a `WorldJob`, which says what to train. `member.py` lists these messages, so read it
first.

The store has the counters, locks and barriers. The `_Leader` has the run's snapshots and failures. Each rank's
`WorldPlace` has its clock and its records, and its `Outbox` has the snapshots that it has not sent yet.
"""
