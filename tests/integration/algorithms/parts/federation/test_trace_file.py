"""Traces of availability are read as libraries and spreadsheets save them, or are refused with their line."""

import bz2

import pytest

from algorithms.parts.federation.availability import Trace
from harness.errors import UserError


def read(folder, content):
    (folder / "trace").write_bytes(content if isinstance(content, bytes) else content.encode())
    return Trace(str(folder / "trace"), None).intervals.tolist()


@pytest.mark.parametrize(
    "content",
    [
        "0,0,9.5\n3,1.250,12",
        "\ufeffRank,Begin,End\r\n0,0,9.5\r\n3,1.25,12\r\n,,\r\n",
        '"","rank","begin_s","end_s"\n"1",0,0,9.5\n"2",3,1.25,12\n',
        ",0,1,2\n0,0.0,0.0,9.5\n1,3.0,1.25,12.0\n",
        "sep=;\nNights in May\nEnd (s);Note;Client;Start (s)\n9,5;a, b;0;0\n12;;3;1,25\n",
        "worker_no\ton\toff\n0\t0\t9.5\n3\t1.25\t12\n".encode("utf-16"),
        "# end_s rank begin_s\n9.5e+00 0.0e+00 0.0e+00\n1.2e+01 3.0e+00 1.25e+00\n",
        bz2.compress("# Zürich\n0, 0, 9.5  # early\n3, 1.25, 12\n".encode("cp1252")),
        '"user" "begin" "end"\n"1" "0" 0 9.5\n"2" "3" 1.25 12\n',
    ],
    ids=["plain", "excel", "r", "pandas", "german", "tabs", "numpy", "packed", "r_table"],
)
def test_a_trace_is_read_from_any_program(tmp_path, content):
    assert read(tmp_path, content) == [[0, 0, 9.5], [3, 1.25, 12]]


@pytest.mark.parametrize(
    "header", ["client,t_min,t_max", "client,min_s,max_s", "ranks,day_start_s,day_end_s", "device,startTime,endTime"]
)
def test_a_header_may_have_other_names(tmp_path, header):
    assert read(tmp_path, f"{header}\n0,1,2\n") == [[0, 1, 2]]


@pytest.mark.parametrize("unit", ["_ms", "Ms", "ms", "_min", "_mins", "_hr", " (µs)", "MilliSeconds"])
def test_times_in_other_units_are_refused(tmp_path, unit):
    with pytest.raises(UserError, match=r"column 'start.*seconds"):
        read(tmp_path, f"client,start{unit},end{unit}\n0,1,2\n")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("0,0,1,9\n1,1,2,9\n", "line 1 .* 4 cells.*header"),
        ("client,begin_s,end_s\n0,0,9,5\n", "line 2 .* 4 cells"),
        ("0;0;1.500\n", "line 1 .* may be 1.5 or 1500"),
        ("0,0,1\n#N/A,0,1\n", "line 2 .* error #N/A"),
        ("0,0,50%\n", "line 1 .*'0,0,50%'"),
        ("client,start,duration\n0,1,2\n", "'duration'.*seconds"),
        ("t0,t1,device\n0,1,2\n", "header .* client, begin_s and end_s.*'t0,t1,device'"),
        ("rank,user,begin,end\n0,1,2,3\n", "line 1 .* rank and user"),
        ("0,0.5,1\nclient,begin_s,end_s\n1,0,1\n", "line 2"),
        ("ann,0,1\n", "line 1 .* number of a client.*by_user"),
    ],
)
def test_what_is_ambiguous_is_refused_with_its_line(tmp_path, content, message):
    with pytest.raises(UserError, match=message):
        read(tmp_path, content)
