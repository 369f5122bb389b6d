"""A comparison names the settings that give a twin the placement of a run on real sockets."""

import pytest
from planted_sweeps import print_ending
from trained_runs import curve, write_trained

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.text.answer import answer
from harness.records.record import Record


@pytest.mark.parametrize(
    ("nodes", "policy", "fix"),
    [
        ((0, 2), "interleave", "interleave"),
        ((0, 2), "bind:2", "bind:1"),
        ((0, 2), "first_touch", ""),
        ((0, 0), "interleave", ""),
    ],
)
def test_another_memory_policy_is_named_only_on_real_sockets(tmp_path, capsys, nodes, policy, fix):
    hardware = {"pin_policy": "spread", "memory_policy": policy}
    real = write_trained(tmp_path / "real", "hogwild", curve(2), kind="real", config={"hardware": hardware})
    Record(real).amend({"facts": {"topology": [{"node": node, "socket": socket} for socket, node in enumerate(nodes)]}})
    memory = {"sockets": 2, "pin_policy": "spread", "memory_policy": "first_touch"}
    write_trained(tmp_path / "twin", "hogwild", curve(2), hardware="here", config={"hardware": {"memory": memory}})
    runs, _ = read_runs([tmp_path])
    print_ending(tmp_path)
    for text in (capsys.readouterr().out, str(list(answer(tables(runs)[0])))):
        assert (f"hardware.memory.memory_policy={fix}" in text) == bool(fix)
