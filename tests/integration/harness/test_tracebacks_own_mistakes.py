"""Mistakes in an algorithm or a problem of one's own: the message names the line or the attribute, and what to do."""

import pytest
from commands import command
from pages import write_study

QUICK = ["hardware=sim_ethernet", "hardware.num_workers=2", "budget.epochs=0.2", "budget.observations=2"]
QUICK += ["baseline=none", "tracking=files"]

IN_ALGORITHMS = {  # what is written instead of what, and what is printed; {} stands for the number of that line
    "misspelt name": (
        "gradient.zero_()",
        "gradiant.zero_()",
        ["'gradiant' is not defined", 'sgd.py", line {}'],
    ),
    "no colon": ("start=1):", "start=1)\n", ["expected ':' (my_local_sgd.py, line {})"]),
    "no decorator": ("@dataclass(frozen=True)\n", "", ["my_local_sgd.yaml sets period", "@dataclass(frozen=True)"]),
    "no field": ("    period: int\n", "", ["my_local_sgd.yaml sets period", "`period: float`"]),
    "no attribute": ("synchronous =", "synchronised =", ["algorithm._target_=my_local_sgd.LocalSGD lacks synchronous"]),
    "no answer": ("dist.all_reduce(", "dist.recv(", ["deadlock", "my_local_sgd.py:{}"]),
}
IN_PROBLEMS = {
    "no method": ("def num_samples", "def samples", ["problem._target_=my_wine.Wine lacks num_samples"]),
    "no loss": ('"train/loss"', '"loss"', ["problem=wine has no train/loss", "`evaluate`"]),
    "shapes that do not fit": (
        "features[samples]",
        "features[samples, 1:]",
        ["cannot be multiplied", 'my_wine.py", line {}'],
    ),
}
IN_RESULTS = {  # what only a warning tells
    "nothing sent": ("dist.all_reduce(weights.div_(worker.num_workers))", "pass", "the workers exchanged nothing"),
    "updates counted": ("samples=len(batch)", "samples=1", "samples, so that times are wrong"),
}


def run_changed(page, file, before, after, tmp_path, *arguments):
    """Run what a page shows, with a change in one of its files; return how it ended, and the number of that line."""
    write_study(page, tmp_path)
    path = tmp_path / "my_study" / file
    above, changed, below = path.read_text().partition(before)
    assert changed
    path.write_text(above + after + below)
    where = ["--config-dir", str(tmp_path / "my_study"), *QUICK, *arguments]
    return command(*where, runs_dir=tmp_path / "runs"), above.count("\n") + 1


@pytest.mark.slow(except_for=["no field"])
@pytest.mark.parametrize(("before", "after", "words"), IN_ALGORITHMS.values(), ids=IN_ALGORITHMS)
def test_mistake_in_an_algorithm_is_explained(tmp_path, before, after, words):
    chosen = "algorithm=my_local_sgd", "problem=digits_mlp"
    outcome, line = run_changed("docs/guides/algorithms.md", "my_local_sgd.py", before, after, tmp_path, *chosen)
    assert outcome.returncode == 1 and "/harness/" not in outcome.stderr  # which is not where the mistake is
    assert [word for word in words if word.format(line) not in outcome.stderr] == [], outcome.stderr


@pytest.mark.parametrize(("before", "after", "words"), IN_PROBLEMS.values(), ids=IN_PROBLEMS)
def test_mistake_in_a_problem_is_explained(tmp_path, before, after, words):
    chosen = "algorithm=all_reduce", "problem=wine"
    outcome, line = run_changed("docs/guides/problems.md", "my_wine.py", before, after, tmp_path, *chosen)
    assert outcome.returncode == 1
    assert [word for word in words if word.format(line) not in outcome.stderr] == [], outcome.stderr


@pytest.mark.slow(except_for=["updates counted"])
@pytest.mark.parametrize(("before", "after", "words"), IN_RESULTS.values(), ids=IN_RESULTS)
def test_a_doubtful_result_gets_a_warning(tmp_path, before, after, words):
    chosen = "algorithm=my_local_sgd", "problem=digits_mlp"
    outcome, _ = run_changed("docs/guides/algorithms.md", "my_local_sgd.py", before, after, tmp_path, *chosen)
    assert outcome.returncode == 0 and words in outcome.stdout
