"""What Perfetto needs of a trace file, as its importer of JSON reads one."""

import gzip
import json


def read(path):
    """The events of a file that Perfetto shows whole; asserts that it does."""
    events = json.loads(gzip.decompress(path.read_bytes()))["traceEvents"]
    check(events)
    return events


def slices(events, *categories):
    return [event for event in events if event["ph"] == "X" and (not categories or event["cat"] in categories)]


def check(events):
    assert {event["ph"] for event in events} <= {"M", "X", "i"}
    _check_names(events)
    _check_nesting(slices(events))
    _check_arrows(slices(events))


def _nanoseconds(number):
    """The importer multiplies and truncates."""
    return int(number * 1000)


def _check_names(events):
    """Older importers name a thread by its number alone, so that no two lanes may share one, nor a process's."""
    lanes = {(event["pid"], event["tid"]) for event in slices(events)}
    processes, threads = {pid for pid, _ in lanes}, [tid for _, tid in lanes]
    assert len(set(threads)) == len(threads) and not processes & set(threads)
    assert all(type(number) is int for lane in lanes for number in lane)
    named = {kind: [event for event in events if event["name"] == kind] for kind in ("process_name", "thread_name")}
    assert processes <= {event["pid"] for event in named["process_name"]}
    assert lanes == {(event["pid"], event["tid"]) for event in named["thread_name"]}
    assert all(event["args"]["name"] for kind in named.values() for event in kind)


def _check_nesting(events):
    """Slices of a lane that overlap in part are dropped."""
    lanes = {}
    for event in events:
        begin, length = _nanoseconds(event["ts"]), _nanoseconds(event["dur"])
        assert begin >= 0 and length >= 0
        lanes.setdefault(event["tid"], []).append((begin, begin + length))
    for lane in lanes.values():
        open_ends = []
        for begin, end in sorted(lane, key=lambda each: (each[0], -each[1])):
            while open_ends and open_ends[-1] <= begin:
                open_ends.pop()
            assert not open_ends or end <= open_ends[-1]
            open_ends.append(end)


def _check_arrows(events):
    """An arrow begins before it ends, in time and, at the same time, in the file; each leads on from the last."""
    arrows = {}
    for event in sorted(events, key=lambda event: _nanoseconds(event["ts"])):  # stable, as the importer's
        if "bind_id" in event:
            arrows.setdefault(event["bind_id"], []).append((event.get("flow_in", False), event.get("flow_out", False)))
    for ends in arrows.values():
        assert ends == [(False, True), *[(True, True)] * (len(ends) - 2), (True, False)]
