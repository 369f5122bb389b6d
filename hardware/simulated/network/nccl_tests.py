"""Reads the times of collectives from the output of NVIDIA's nccl-tests, as it is printed.

A test lists its ranks with their hosts, and then prints a table with a row for each size. Launchers put prefixes before
its lines, and NCCL prints its log between and inside them. Only recent versions print the test's name; otherwise the
columns tell which collective it was. Of the two times in a row, the first (out of place) counts.
"""

import codecs
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from hardware.simulated.network.measured import MESSAGE, TESTS, Timings
from harness.errors import UserError

_NUMBER = r"\d+(?:\.\d*)?(?:e[+-]?\d+)?"
_TYPE = r"u?int\d+|half|float|double|bfloat16|fp?8\w+"
_RANK = re.compile(r"\bRank\s+(?P<rank>\d+)\s+(?:Group\s+(?P<group>\d+)\s+)?Pid\s+\d+\s+on\s+(?P<host>\S+)\s+device\b")
_NAME = re.compile(r"Collective test starting: \S*?([a-z_]+)_perf")
_HEADER = re.compile(r"\bsize\s+count\s+type\b.*\bbusbw\b")
_ROW = re.compile(  # a row of a table up to its first result; "rest" has the second result, which is in place
    rf"(?<![\w.])(?P<size>\d+)\s+(?P<count>\d+)\s+(?P<type>{_TYPE})\s+"
    r"(?:(?P<operation>[a-z]+)\s+)?(?:(?P<root>-?\d+)\s+)??"
    rf"(?P<time>{_NUMBER})\s+(?P<algbw>{_NUMBER})\s+(?P<busbw>{_NUMBER})\s+(?P<wrong>N/A|{_NUMBER})(?P<rest>\s.*|$)"
)
_ROW_WITH_ROOT = re.compile(_ROW.pattern.replace(")??", ")"))  # the same, but the column of the root is required
_ROW_START = re.compile(  # the columns before the first result: size, count, type, and perhaps operation and root
    rf"(?<![\w.])\d+\s+\d+\s+(?:{_TYPE})(?:\s+(?:sum|prod|max|min|avg|mulsum|none))?(?:\s+(?:-1|0(?!\.)))?"
)
_RESULT = re.compile(rf"(?:(?:^|\s+){_NUMBER}){{3}}\s+(?:N/A|\d+(?:e[+-]\d+)?)")  # time, algbw, busbw and errors
_LOG = re.compile(r"\bNCCL (?:INFO|WARN|TRACE)\b.*")
_ELEMENT_BYTES = {"half": 2, "bfloat16": 2, "float": 4, "int32": 4, "uint32": 4, "double": 8, "int64": 8, "uint64": 8}
_KINDS = {test: kind for kind, test in TESTS.items()}


@dataclass
class _Test:
    """The output of one run of nccl-tests: its name, its table's header, and the matches of `_RANK` and `_ROW`."""

    name: str = ""
    header: str = ""
    ranks: dict[int, re.Match[str]] = field(default_factory=dict)
    rows: list[re.Match[str]] = field(default_factory=list)


def read_timings(path: Path) -> list[Timings]:
    """Return the collectives in a file, or in all files of a folder. Repeated measurements give their median.

    Raises:
        UserError: if there is no table, or one that does not say what was measured.
    """
    times_by_group: dict[tuple[str, int, int], dict[float, list[float]]] = defaultdict(lambda: defaultdict(list))
    files = sorted(filter(Path.is_file, path.rglob("*"))) if path.is_dir() else [path]
    for file in files:
        for test in _split_tests(_read_text(file)):
            _check_test(test, file)
            kind = _find_kind(test, file) if len(test.ranks) > 1 else ""
            num_hosts = len({rank["host"] for rank in test.ranks.values()})
            for row in test.rows if kind else ():
                times_by_group[kind, num_hosts, len(test.ranks)][float(row["size"])].append(1e-6 * float(row["time"]))
    if not times_by_group:
        fix = f"name the output of any of {', '.join(_KINDS)}"
        raise UserError(f"measured.collectives={path} has no table of nccl-tests on several GPUs: {fix}")
    timings = []
    for group, times_s in sorted(times_by_group.items()):
        sizes_bytes = sorted(times_s)
        timings.append(Timings(*group, sizes_bytes, [median(times_s[size]) for size in sizes_bytes]))
    return timings


def _read_text(file: Path) -> str:
    try:
        content = file.read_bytes()
    except OSError as error:
        fix = "name a file with the output of nccl-tests, or a folder of them"
        raise UserError(f"measured.collectives={file} cannot be read ({error.strerror}): {fix}") from error
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = content.decode("utf-16" if is_wide else "utf-8", "replace")
    return re.sub(r"\x1b\[[\d;]*m", "", text)  # removes a terminal's colour codes


def _join_rows(text: str) -> Iterator[str]:
    """Yield the lines without NCCL's log. A row is printed in three pieces, and the log may begin after each."""
    pieces: list[str] = []  # the row that is being put together: its start, and then up to two results
    for line in (_LOG.sub("", raw_line) for raw_line in text.splitlines()):
        start = _ROW_START.search(line)
        results = _RESULT.findall(line, start.end() if start else 0)
        is_heading = any(pattern.search(line) for pattern in (_NAME, _RANK, _HEADER))
        if pieces and (start or len(pieces) > 2 or is_heading):
            yield " ".join(pieces)
            pieces = []
        if start and len(results) < 2:
            pieces = [start[0], *results]
        elif pieces:
            pieces += results
        else:
            yield line
    yield " ".join(pieces)


def _split_tests(text: str) -> Iterator[_Test]:
    """Yield the tests that have printed rows."""
    test = _Test()
    for line in _join_rows(text):
        name = _NAME.search(line)
        rank = _RANK.search(line)
        header = _HEADER.search(line)
        ends_table = test.rows and (name or rank or header)
        repeats_rank = rank and int(rank["rank"]) in test.ranks
        if ends_table or repeats_rank:
            if test.rows:
                yield test
            test = _Test()
        if rank:
            test.ranks[int(rank["rank"])] = rank
        elif name:
            test = _Test(name[1])
        elif header:
            test.header = header[0]
        elif test.header:
            row = (_ROW_WITH_ROOT if "root" in test.header else _ROW).search(line)
            if row and int(row["count"]) and float(row["time"]):
                test.rows.append(row)
    if test.rows:
        yield test


def _check_test(test: _Test, file: Path) -> None:
    """Refuse a table whose times are not those of one known group of GPUs."""
    start = f"measured.collectives={file} has a table"
    last = test.rows[-1]
    lacks_ranks = len(test.ranks) == 1 and float(last["busbw"]) not in (0.0, float(last["algbw"]))  # not one GPU's rate
    if lacks_ranks or len(test.ranks) != 1 + max(test.ranks, default=0):
        raise UserError(f"{start} without all its lines 'Rank ... on HOST': keep the whole output of nccl-tests")
    if len({rank["group"] for rank in test.ranks.values()}) > 1:
        raise UserError(f"{start} of several groups: run nccl-tests without NCCL_TESTS_SPLIT and its mask")
    if "cputime" in test.header:
        raise UserError(f"{start} of CPU times: run nccl-tests without --report_cputime")
    for row in test.rows:
        rate = int(row["size"]) / float(row["time"]) / 1e3  # in GB/s, like algbw; the time is in microseconds
        if not 0.45 * rate - 0.01 <= float(row["algbw"]) <= 1.05 * rate + 0.01:  # old all-gathers omit their own part
            fix = "keep the output of nccl-tests as it was printed"
            raise UserError(f"{start} whose time {row['time']} does not fit its size {row['size']} and algbw: {fix}")


def _find_kind(test: _Test, file: Path) -> str:
    """Return the collective of a table; "" for a test that is not in `TESTS`, such as broadcast_perf."""
    if test.name:
        return _KINDS.get(f"{test.name}_perf", "")
    row = max(test.rows, key=lambda row: float(row["algbw"]))
    if row["root"] not in (None, "-1"):  # a collective with a root, such as a broadcast
        return ""
    is_reduced = row["operation"] not in (None, "none")
    is_checked = row["wrong"] != "N/A"
    lacks_in_place = is_checked and "N/A" in row["rest"]  # only alltoall_perf and sendrecv_perf have no such check
    if int(row["size"]) == int(row["count"]) * _ELEMENT_BYTES.get(row["type"], 1):  # the payload is not cut into parts
        is_sendrecv = lacks_in_place or (len(test.ranks) > 2 and row["busbw"] == row["algbw"])
        if is_sendrecv:
            return MESSAGE
        return "all_reduce" if is_reduced else ""
    if is_reduced:
        return "reduce_scatter"
    if is_checked:
        return "all_to_all" if lacks_in_place else "all_gather"
    letters = re.sub("[^a-z]", "", file.name.lower())  # only the file's name is left to tell these two apart
    kinds_in_name = [kind for kind in ("all_gather", "all_to_all") if kind.replace("_", "") in letters]
    if len(kinds_in_name) != 1:
        fix = "put it into a file with all_gather or alltoall in its name"
        raise UserError(f"measured.collectives={file} has a table that may be of either of two collectives: {fix}")
    return kinds_in_name[0]
