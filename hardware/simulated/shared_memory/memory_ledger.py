"""Counts simulated updates and their losses, in compiled code.

What other workers store in a coordinate between a worker's load and store is *lost*: overwritten by an addition that
does not include it. An `atomic` addition loads at its store, so it loses none; under locks no other worker stores
meanwhile.

A core adds to one coordinate after the other, and repeats a load if it loses the line before the load has retired. So
if a write stalls for n lines, the window between a load and its store is one line's turn, 1/n of the stall. It is zero
if no line travels. An event for every turn would be slow. Instead every n-th coordinate is loaded when the stall
begins, and the others at their store, which gives each addition the same window on average.

Below, `worker` is a WORKER record (memory_records.py). `touched` lists the coordinates of its sample, each of which has
`block` parameters. A *version* counts a model's updates. Unsigned indices spare numba's test for negative ones.
"""

from typing import NamedTuple

import numpy as np

from harness.kernels.native import inlined

STALENESS_BINS = 4096  # the last one also holds all greater values
_GOLDEN = np.uint64(0x9E3779B97F4A7C15)  # 2^64 / the golden ratio, whose multiples spread evenly
# the last update of a coordinate, and the number of additions to it
COORDINATE = np.dtype([("version", np.int64), ("additions", np.int64)])
TALLY = np.dtype([(name, np.int64) for name in ("updates", "conflicts", "staleness", "stalest", "additions", "lost")])


class Loaded(NamedTuple):
    """The values that each worker has loaded and not stored yet, in the order of its sample's coordinates.

    Args:
        values: of the models' type, shape (ranks, parameters of the longest sample).
        additions: the number of additions in each coordinate, shape (ranks, coordinates of the longest sample).
        touched: the coordinates, shape (ranks, coordinates of the longest sample + 1).
    """

    values: np.ndarray
    additions: np.ndarray
    touched: np.ndarray


class UpdateLedger(NamedTuple):
    """The counts of all updates.

    Args:
        written: COORDINATE records of all models.
        versions: the number of updates of each model.
        bins: the histogram of staleness, shape (STALENESS_BINS,).
        tally: one TALLY record, shape (1,).
    """

    written: np.ndarray
    versions: np.ndarray
    bins: np.ndarray
    tally: np.ndarray


@inlined
def pick_open(worker, touched):
    """Return the coordinates that are loaded when the stall begins: every n-th one, if it waits for n lines."""
    # The first of them varies evenly between updates: it is a 32-bit hash of the update, scaled to [0, n).
    draw = ((worker.salt + np.uint64(worker.position)) * _GOLDEN) >> np.uint64(32)
    first = np.int64((draw * np.uint64(worker.turns)) >> np.uint64(32))
    return touched[first :: worker.turns]


@inlined
def load(values, additions, weights, written, base, touched, block):
    """Copy the coordinates `touched` into a worker's row of `Loaded`. The model begins at `base` in `written`."""
    for position in range(np.uint64(len(touched))):
        additions[position] = written[base + np.uint64(np.uint32(touched[position]))].additions
    if block == 1:  # a loop of its own, as the one below takes three times as long
        for position in range(np.uint64(len(touched))):
            values[position] = weights[np.uint32(touched[position])]
        return
    for position in range(np.uint64(len(touched))):
        for part in range(block):
            values[position * block + part] = weights[np.uint64(np.uint32(touched[position])) * block + part]


@inlined
def put_back(values, additions, weights, written, base, touched, block, loaded):
    """Undo what others added to these coordinates after version `loaded`; return the number of lost additions."""
    lost = np.int64(0)
    for position in range(np.uint64(len(touched))):  # no branches, as `is_stale` alternates unpredictably
        j = np.uint64(np.uint32(touched[position]))
        is_stale = written[base + j].version > loaded  # whether another worker has written it since the load
        additions_now = written[base + j].additions
        additions_at_load = additions[position]
        lost += additions_now - additions_at_load if is_stale else 0
        written[base + j].additions = additions_at_load if is_stale else additions_now
        if block == 1:
            present_value = weights[j]
            loaded_value = values[position]
            weights[j] = loaded_value if is_stale else present_value
    if block > 1:
        for position in range(np.uint64(len(touched))):
            j = np.uint64(np.uint32(touched[position]))
            if written[base + j].version > loaded:
                for part in range(block):
                    weights[j * block + part] = values[position * block + part]
    return lost


@inlined
def _mark(written, base, version, touched):
    """Record that update `version` adds to these coordinates; return the latest update that did so before."""
    latest = np.int64(0)
    for j in touched:
        coordinate = base + np.uint64(np.uint32(j))
        latest = max(latest, written[coordinate].version)
        written[coordinate].version = version
        written[coordinate].additions += 1
    return latest


@inlined
def count_update(ledger, worker, touched):
    """Count an update that was just stored: its staleness, and whether others wrote its coordinates meanwhile."""
    versions = ledger.versions
    tally = ledger.tally
    staleness = versions[worker.model] - worker.seen  # `seen` is the version at which the worker read the model
    versions[worker.model] += 1
    ledger.bins[min(staleness, STALENESS_BINS - 1)] += 1
    tally[0].updates += 1
    tally[0].additions += len(touched)
    tally[0].staleness += staleness
    tally[0].stalest = max(tally[0].stalest, staleness)
    if _mark(ledger.written, worker.first_coordinate, versions[worker.model], touched) > worker.seen:
        tally[0].conflicts += 1
