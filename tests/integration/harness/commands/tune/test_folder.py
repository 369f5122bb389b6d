"""The settings that may be typed beside the `resume=` of a tuning."""

import pytest

from harness.commands.tune.folder import begin, continued
from harness.errors import UserError


def test_a_value_that_the_tuning_had_overridden_is_refused(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    arguments = ["target.loss=0.5", "target.loss=0.3"]
    resume = f"resume={begin(tmp_path, arguments)}"
    assert continued([*arguments, resume])[0][-1] == "target.loss=0.3"
    with pytest.raises(UserError, match=r"its own settings.*target\.loss=0\.5"):
        continued(["target.loss=0.5", resume])
