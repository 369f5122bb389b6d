"""A row that pays for autograd has a caveat if a rival skips it."""

import pytest
from planted_sweeps import Study
from trained_runs import curve, write_baseline


@pytest.mark.parametrize(
    ("of_rival", "of_baseline", "words"),
    [
        ({"run__skips_autograd": True}, {}, "which other rows skip"),
        ({"run__skips_autograd": False}, {"run__skips_autograd": True}, "which the baseline skips"),
        ({"run__skips_autograd": False}, {"run__skips_autograd": False}, ""),
        ({"run__skips_autograd": True, "kind": "real"}, {}, ""),
        ({}, {}, ""),  # runs of an earlier release
    ],
)
def test_only_a_contest_that_mixes_both_ways_has_the_caveat(tmp_path, of_rival, of_baseline, words):
    study = Study(tmp_path)
    study.baselines[0] = write_baseline(tmp_path, "sgd", curve(2, rows=20), **of_baseline)
    study.add("mine", 0.8, run__skips_autograd=False)
    study.add("local", 0.5, **of_rival)
    (answers,) = study.compare().answers.values()
    caveats = [sentence for label, sentence in answers if label == "autograd"]
    assert len(caveats) == bool(words)
    for caveat in caveats:
        assert words in caveat and "FlatModel(self, problem, module, guard=False).backward(batch)" in caveat
        assert caveat.startswith("in the row of mine" if of_rival["run__skips_autograd"] else "in all rows")
