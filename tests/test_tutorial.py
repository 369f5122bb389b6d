"""The examples of the manual's first pages run as they stand, and print what the pages show."""

import re

import pytest
from commands import python
from pages import ROOT, page

from experiments.manual.examples import Example, examples, write_files

TWINCLOCK = "import sys; sys.argv[0] = 'twinclock'; from twinclock_imports.own_process import main; sys.exit(main())"
NUMBER = re.compile(r"(?<![\w.=])[-+]?\d[\d,]*(?:\.\d+)?")
TIME = re.compile(r"([\d.]+) virtual ms")


def numbers(pattern, text):
    return [float(each.replace(",", "")) for each in pattern.findall(text)]


def assert_as_shown(printed, example):
    """Compare virtual figures. Another processor rounds otherwise, so a run may reach its target a step or two later.

    Its tuning may prefer a neighbouring learning rate, or swap rows that tie. So only the times of a tuning count.
    """
    if example.commands.startswith("twinclock tune"):
        assert numbers(TIME, printed) == pytest.approx(numbers(TIME, example.shown), rel=0.3), printed
    else:
        assert NUMBER.sub("", printed).split() == NUMBER.sub("", example.shown).split()
        assert numbers(NUMBER, printed) == pytest.approx(numbers(NUMBER, example.shown), rel=0.1), printed


def follow(name, folder, kinds=("real", "virtual")):
    """Run the examples of a page in turn, compare their output with the page's, and return it."""
    write_files(page(name), folder)
    printed = []
    for example in (each for each in examples(page(name)) if each.kind in kinds):
        for arguments in example.arguments(folder):
            done = python("-c", TWINCLOCK, *arguments, cwd=folder, timeout_s=1800)
            assert done.returncode == 0, done.stderr
        printed.append(example.excerpt(done.stdout))
        assert len(printed[-1].splitlines()) == len(example.shown.splitlines()), done.stdout
        if example.kind == "virtual":
            assert_as_shown(printed[-1], example)
    return printed


@pytest.mark.ci
def test_the_tutorial_prints_what_it_shows_and_the_winner_changes_with_the_network(tmp_path):
    printed = follow("docs/tutorial.md", tmp_path)
    assert len(printed) == page("docs/tutorial.md").count("```sh\ntwinclock")
    ranking = re.findall(r"^\S  (ddp|diloco) \S+=(\S+)", "".join(printed), re.M)
    assert [name for name, latency_s in ranking if latency_s == "5e-05"] == ["ddp", "diloco"]
    assert [name for name, latency_s in ranking if latency_s == "0.001"] == ["diloco", "ddp"]
    assert list(tmp_path.glob("runs/wandb/offline-run-*/*.wandb"))


@pytest.mark.ci
def test_an_epoch_takes_as_long_as_the_page_on_two_clocks_calculates(tmp_path):
    (printed,) = follow("docs/concepts/two_clocks.md", tmp_path)
    assert numbers(TIME, printed) == pytest.approx([1438 / 32 * 2.415], rel=0.01)


@pytest.mark.slow
def test_the_tuning_of_the_readme_prints_what_it_shows(tmp_path):
    assert follow("README.md", tmp_path, ["virtual"])


def test_an_excerpt_has_the_labels_and_as_many_rows_as_the_page():
    example = Example("twinclock run", "name\n  target   old\n\n# head\n1 old\n", [])
    output = "name: 10 samples\n\nname\n  target   new\n  sim error  none\n\n# head\n1 new\n2 more\n"
    assert example.excerpt(output) == "name\n  target   new\n\n# head\n1 new\n"
    with pytest.raises(ValueError, match="begins with name"):
        example.excerpt("name: 10 samples\n")


def test_the_results_for_choosing_an_algorithm_are_those_of_their_experiments():
    results = re.findall(r"^\*Result\.\* (.*?)\n\n", page("docs/concepts/choosing.md"), re.M | re.S)
    assert len(results) >= 10
    for result in results:
        (name,) = re.findall(r"experiments/(\w+)/README", result)
        stored = {
            float(each) for each in re.findall(r"\d+\.?\d*", (ROOT / "experiments" / name / "README.md").read_text())
        }
        for figure in re.findall(r"\*\*([\d.]+)\*\*", result):
            assert any(round(each, len(figure.partition(".")[2])) == float(figure) for each in stored), (name, figure)
