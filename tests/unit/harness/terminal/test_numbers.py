"""A number is rounded before its format or its unit is chosen, so its last bits never change the text at an edge."""

from functools import partial

import pytest

from hardware.simulated.network import measured
from harness.commands.plan import answer
from harness.commands.tune import lines
from harness.compare.plots import style, varied
from harness.compare.text import columns
from harness.compare.text.sentences import factor
from harness.records.accuracy import signed
from harness.runner.evaluation.missed_target import format_epochs
from harness.terminal.numbers import BYTE_UNITS, format_estimate, format_quantity, seconds, written
from harness.terminal.progress import duration

FORMATS = {
    "written": written,
    "seconds": partial(seconds, summary={}),
    "bytes": partial(format_quantity, units=BYTE_UNITS),
    "factor": factor,
    "estimate": format_estimate,
    "table_factor": columns.format_factor,
    "tuning_factor": lines.format_factor,
    "error": signed,
    "duration": duration,
    "epochs": format_epochs,
    "count": answer._abbreviate,
    "days": answer._format_days,
    "cost": answer._format_cost,
    "message_size": measured._format_size,
    "plot_number": varied._format_number,
    "plot_seconds": style.seconds,
    "plot_bandwidth": lambda bits: style.bits_per_s(bits / 8),
    "plot_unit": lambda value: style.unit([value]),
}
EDGES = [60, 3600, 2**20, *(10.0**power for power in range(-9, 13))]


@pytest.mark.parametrize("name", FORMATS)
def test_both_neighbours_of_an_edge_look_like_the_edge(name):
    show = FORMATS[name]
    for edge in EDGES:
        assert show(edge * (1 - 1e-15)) == show(edge) == show(edge * (1 + 1e-15)), edge


@pytest.mark.parametrize(
    ("name", "texts"),
    [
        ("factor", {0.09994: "0.0999x", 0.09996: "0.10x", 9.994: "9.99x", 9.996: "10x", 999.7: "1,000x"}),
        ("table_factor", {0.0994: "0.099", 0.0996: "0.10", 9.996: "10", 999.7: "1,000"}),
        ("tuning_factor", {0.0996: "0.10", 9.97: "9.97", 9.996: "10"}),
        ("seconds", {0: "0 ns", 999.7e-9: "1 µs", 0.9994: "999 ms", 0.9997: "1 s", 999.7: "1,000 s"}),
        ("bytes", {0: "0 B", 999: "999 B", 999_499: "999 kB", 999_501: "1 MB", 1e12: "1,000 GB"}),
        ("error", {0.0994: "+9.9%", 0.0996: "+10%", -0.0996: "-10%"}),
        ("duration", {59.4: "59 s", 59.7: "1:00", 3599.7: "1:00:00"}),
        ("epochs", {1.1: "1.1", 1.101: "1.2", 999: "1000"}),
        ("count", {999.4: "999", 999.7: "1k", 999.7e9: "1000B", 15e12: "15000B"}),
        ("days", {9.9994: "9.999", 9.9996: "10.0"}),
        ("cost", {99.994: "99.99", 99.996: "100"}),
        ("message_size", {2**20 - 2**10: "1023 KiB", 2**20 - 1: "1 MiB"}),
    ],
)
def test_a_value_that_is_rounded_up_to_an_edge_gets_the_format_above_it(name, texts):
    for value, text in texts.items():
        assert FORMATS[name](value) == text
