"""A resumed tuning keeps its first rate and its problem, whichever defaults have changed since."""

import json
from functools import partial

import pytest
from commands import module

from harness.commands.tune.cases import Case
from harness.commands.tune.journal import TRIALS, Journal
from harness.target import Target
from harness.tuning.learning_rate import RateSearch
from harness.tuning.level import find_best_learning
from harness.tuning.trials import Result

CASE = Case(("algorithm=ddp",), None)
SEARCHES = {
    "rate": lambda rate: RateSearch(CASE, ()).run(rate, 1.0, is_near=False),
    "target": partial(find_best_learning, CASE, Target(None), epochs=1.0),
}


@pytest.mark.parametrize("default", [0.25, 1.0, 0.0625, 64.0])
@pytest.mark.parametrize("search", SEARCHES)
def test_a_search_begins_where_it_began_before(tmp_path, search, default):
    search_from = SEARCHES[search]
    journal = Journal(tmp_path)
    assert journal.find_first_rate(default, search_from) == default
    for rate in (0.25, 1.0):  # the search has moved on to higher rates
        for trial in reversed(next(search_from(rate))):
            if journal.get(trial) is None:
                journal.add(trial, Result())
    assert Journal(tmp_path).find_first_rate(default, search_from) == 0.25


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("target", ["1.5", "null"])
def test_a_tuning_with_other_defaults_resumes_without_a_new_trial(tmp_path, target):
    defaults = ["problem=digits_mlp", "problem.minibatch_learning_rate=0.004", "problem.minibatch_size=24"]
    typed = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=1,2"]
    typed += ["problem.hidden_sizes=[8]", f"target.loss={target}", "budget.epochs=2", "tracking=files"]
    tune = partial(module, "harness.commands.tune", "--seeds", "1", "--jobs", "1", cwd=tmp_path)
    assert tune(*typed, *defaults).returncode == 0
    (folder,) = tmp_path.glob("runs/tunings/*")
    entries = [json.loads(line) for line in (folder / TRIALS).read_text().splitlines()]
    for entry in entries:
        entry["case"]["overrides"] = [word for word in entry["case"]["overrides"] if word not in defaults]
    (folder / TRIALS).write_text("".join(json.dumps(entry) + "\n" for entry in entries))
    beginning = json.loads((folder / "arguments.json").read_text())
    beginning["arguments"] = [word for word in beginning["arguments"] if word not in defaults]
    (folder / "arguments.json").write_text(json.dumps(beginning | {"default_problems": {"all_reduce": "digits_mlp"}}))
    trials = (folder / TRIALS).read_text()
    done = tune("resume=last")
    assert done.returncode == 0, done.stderr
    assert (folder / TRIALS).read_text() == trials and "problem=digits_mlp" in done.stdout
