"""A stored run says who has chosen its learning rate, or that no search has."""

import pytest

from harness.records.migrations.summaries import migrate_summary
from harness.terminal.caveats import CAVEATS, Caveat, list_caveats
from harness.terminal.speedup import FAIR, RATE_SOURCE

COMMAND = "twinclock tune problem=mine"
CAUSE = "since the workers average their steps at the learning rate of one worker"
FIXED = {
    "kind": "unfair",
    "sentence": f"the statistical efficiency is about 1 / workers, {CAUSE}",
    "fix": FAIR + COMMAND,
}


@pytest.mark.parametrize(
    ("stored", "source", "doubt"),
    [
        ({"speedup/tune_command": f"{COMMAND} algorithm.learning_rate=0.5"}, "user", None),
        ({"speedup/tune_command": f"{COMMAND} problem.minibatch_learning_rate=0.5"}, "user", None),
        ({"speedup/baseline_from_recipe": True}, "problem", None),
        ({RATE_SOURCE: "search"}, "search", None),
        ({}, None, "no search has chosen"),
        ({CAVEATS: [FIXED], "run/warning": Caveat(**FIXED).text}, None, "workers that average their steps"),
    ],
)
def test_the_source_of_a_stored_rate_is_stated_or_doubted(stored, source, doubt):
    summary = migrate_summary({"speedup/tune_command": COMMAND} | stored, (0, 21), read_curve=None)
    assert summary.get(RATE_SOURCE) == source
    caveats = list_caveats(summary)
    assert len(caveats) == bool(doubt)
    assert all(caveat.sentence.startswith(doubt) and caveat.fix == FAIR + COMMAND for caveat in caveats)
