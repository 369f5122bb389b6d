"""The examples of the manual run as they stand, and print what the pages show."""

import re

import pytest
from commands import python
from pages import ROOT, page

from experiments.manual.examples import Example, examples, write_files

TWINCLOCK = "import sys; sys.argv[0] = 'twinclock'; from twinclock_imports.own_process import main; sys.exit(main())"
NUMBER = re.compile(r"(?<![\w.=])[-+]?\d[\d,]*(?:\.\d+)?")
HEADS = re.compile(r"virtual time until|fastest|baseline|sequential")
TIME = re.compile(r"([\d.]+) virtual ms")
CLOCK_LINE = re.compile(r"^  (?:hardware|network|time|sent|memory|goodput)  .*", re.M)  # the weights do not affect them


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


def type_in(folder, *arguments):
    """Return what `twinclock *arguments` prints."""
    done = python("-c", TWINCLOCK, *arguments, cwd=folder, timeout_s=1800)
    assert done.returncode == 0, done.stderr
    return done.stderr + done.stdout if arguments[0] == "launch" else done.stdout


def follow(name, folder, tunes=True):
    """Run the examples of a page in turn, compare their output with the page's, and return it."""
    write_files(page(name), folder)
    printed = []
    for example in (each for each in examples(page(name)) if tunes or not each.commands.startswith("twinclock tune")):
        *_, output = (type_in(folder, *arguments) for arguments in example.arguments(folder))
        printed.append(example.excerpt(output))
        assert len(printed[-1].splitlines()) == len(example.shown.splitlines()), output
        if example.kind == "virtual":
            assert_as_shown(printed[-1], example)
    return printed


@pytest.mark.slow
@pytest.mark.parametrize("tunes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_the_tutorial_prints_what_it_shows(tunes, tmp_path):
    printed = follow("docs/tutorial.md", tmp_path, tunes)
    assert len(printed) == page("docs/tutorial.md").count("```sh\ntwinclock") - (not tunes)
    assert list(tmp_path.glob("runs/wandb/offline-run-*/*.wandb"))


@pytest.mark.slow
def test_at_the_learning_rates_of_the_tutorial_the_winner_changes_with_the_network(tmp_path):
    (example,) = (each for each in examples(page("docs/tutorial.md")) if each.commands.startswith("twinclock tune"))
    ((_, *settings),) = example.arguments(tmp_path)
    common = [each for each in settings if "," not in each] + ["budget.until_target=true", "baseline=none"]
    times_ms = {}
    for name, latency, rate, shown_ms in re.findall(
        r"^\S  (\w+) (\S+) .* (\S+) +(\S+) virtual ms", example.shown, re.M
    ):
        own = f"algorithm={name}", latency, f"algorithm.learning_rate={rate}", "tracking=none"
        time_ms = times_ms[name, latency.partition("=")[2]] = numbers(TIME, type_in(tmp_path, "run", *common, *own))[0]
        assert time_ms == pytest.approx(float(shown_ms), rel=0.4)  # the page has the mean of five seeds
    assert times_ms["ddp", "5e-05"] < times_ms["diloco", "5e-05"]
    assert times_ms["diloco", "0.001"] < times_ms["ddp", "0.001"]


@pytest.mark.slow
def test_an_epoch_takes_as_long_as_the_page_on_two_clocks_calculates(tmp_path):
    (printed,) = follow("docs/concepts/two_clocks.md", tmp_path)
    assert numbers(TIME, printed) == pytest.approx([1438 / 32 * 2.415], rel=0.01)


@pytest.mark.slow(except_for=["clusters"])
@pytest.mark.parametrize("name", sorted(path.stem for path in ROOT.glob("docs/guides/*.md")))
def test_the_first_command_of_a_guide_prints_what_the_guide_shows(name, tmp_path):
    guide = page(f"docs/guides/{name}.md")
    example = examples(guide)[0]
    assert guide.partition("```sh\n")[2].startswith(example.commands)
    write_files(guide, tmp_path)
    *_, output = (type_in(tmp_path, *arguments) for arguments in example.arguments(tmp_path))
    printed = example.excerpt(output)
    assert len(printed.splitlines()) == len(example.shown.splitlines()), output
    if example.kind == "virtual":
        for line, shown in zip(CLOCK_LINE.findall(printed), CLOCK_LINE.findall(example.shown), strict=True):
            assert_as_shown(line, example._replace(shown=shown))


SMALL = "hardware.num_workers=2 problem.hidden_sizes=[8] algorithm.batch_size=64 target.loss=2 --seeds=2 --jobs=1"


@pytest.mark.slow
@pytest.mark.parametrize("size", ["small", "whole"])
def test_the_tuning_of_the_readme_prints_what_it_shows(size, tmp_path):
    """The whole tuning takes minutes. A small one has other figures, and too few seeds for an interval."""
    (example,) = (each for each in examples(page("README.md")) if each.kind == "virtual")
    (arguments,) = example.arguments(tmp_path)
    if size == "small":
        arguments = [each for each in arguments if "num_workers" not in each] + SMALL.split()
    printed = example.excerpt(type_in(tmp_path, *arguments, "tracking=files"))
    assert {*HEADS.findall(printed)} == {*HEADS.findall(example.shown)}, printed
    if size == "whole":
        assert_as_shown(printed, example)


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
