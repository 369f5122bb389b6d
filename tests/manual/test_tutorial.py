"""The examples of the manual run as they stand, and print what the pages show."""

import re

import pytest
from commands import command, python
from pages import ROOT, page

from experiments.manual.examples import Example, examples, write_files

TWINCLOCK = "import sys; sys.argv[0] = 'twinclock'; from twinclock_imports.own_process import main; sys.exit(main())"
NUMBER = re.compile(r"(?<![\w.=])[-+]?\d[\d,]*(?:\.\d+)?")
TIME = re.compile(r"([\d.]+) virtual ms")
THROUGHPUT = re.compile(r" = ([\d.]+) ?x")
GAIN = re.compile(r"it is ([\d.]+)x as fast as one worker")
SEARCHED = "experiment=mine"
STUDY = "experiment=mnist1d"
# By guide: a target that mnist1d reaches early.
EASY = {"algorithms": 2.0, "compare": 2.25, "tune": 2.25, "wandb": 2.25}
CLOCK_LINE = re.compile(r"^  (?:hardware|network|time|sent|memory|goodput)  .*", re.M)  # the weights do not affect them


def numbers(pattern, text):
    return [float(each.replace(",", "")) for each in pattern.findall(text)]


def assert_as_shown(printed, example):
    """Compare virtual figures. Another processor rounds otherwise, so a run may reach its target at another step.

    A search may then choose other settings, so a sweep is judged by its throughput, and a tuning by its gain.
    """
    if example.commands.startswith("twinclock tune"):
        (speedup,) = numbers(GAIN, printed)
        assert speedup > 1.5, printed
    elif SEARCHED in example.commands:
        found, shown = (sorted(numbers(THROUGHPUT, each)) for each in (printed, example.shown))
        assert found == pytest.approx(shown, rel=0.1), printed
    else:
        assert NUMBER.sub("", printed).split() == NUMBER.sub("", example.shown).split()
        assert numbers(NUMBER, printed) == pytest.approx(numbers(NUMBER, example.shown), rel=0.1), printed


def type_in(folder, *arguments):
    """Return what `twinclock *arguments` prints."""
    done = python("-c", TWINCLOCK, *arguments, cwd=folder, timeout_s=1800)
    assert done.returncode == 0, done.stderr
    return done.stderr + done.stdout if arguments[0] == "launch" else done.stdout


def follow(name, folder, is_short=False):
    """Run the examples of a page in turn, compare their output with the page's, and return it.

    A short pass runs only the first and the last example.
    """
    write_files(page(name), folder)
    shown = examples(page(name))
    printed = []
    for example in [shown[0], shown[-1]] if is_short else shown:
        *_, output = (type_in(folder, *arguments) for arguments in example.arguments(folder))
        printed.append(example.excerpt(output))
        assert len(printed[-1].splitlines()) == len(example.shown.splitlines()), output
        if example.kind == "virtual":
            assert_as_shown(printed[-1], example)
    return printed


@pytest.mark.slow
@pytest.mark.parametrize("is_short", [True, False], ids=["short", "whole"])
def test_the_tutorial_prints_what_it_shows(is_short, tmp_path):
    printed = follow("docs/tutorial.md", tmp_path, is_short)
    assert len(printed) == (2 if is_short else page("docs/tutorial.md").count("```sh\ntwinclock"))
    assert list(tmp_path.glob("runs/wandb/offline-run-*/*.wandb"))


def test_the_tutorials_experiment_without_its_first_line_gets_the_fix(tmp_path):
    write_files(page("docs/tutorial.md").replace("# @package _global_\n", ""), tmp_path)
    done = command("--config-dir", "my_study", "experiment=mine", "algorithm=ddp", cwd=tmp_path, as_typed=True)
    assert done.returncode == 1
    assert "begin it with `# @package _global_`" in done.stderr


@pytest.mark.slow
def test_a_recipe_is_measured_as_the_guide_shows(tmp_path):
    write_files(page("docs/guides/problems.md"), tmp_path)
    (example,) = examples(page("docs/guides/problems.md#Give it a recipe"))
    (arguments,) = example.arguments(tmp_path)
    printed = example.excerpt(type_in(tmp_path, *arguments))
    assert printed.splitlines()[-2:] == example.shown.splitlines()[-2:]  # the file, and the command that uses it


@pytest.mark.slow
def test_an_epoch_takes_as_long_as_the_page_on_two_clocks_calculates(tmp_path):
    (printed,) = follow("docs/concepts/two_clocks.md", tmp_path)
    assert numbers(TIME, printed) == pytest.approx([1438 / 32 * 2.415], rel=0.01)


@pytest.mark.slow(except_for=["clusters"], all_cases=True)
@pytest.mark.parametrize("name", sorted({path.stem for path in ROOT.glob("docs/guides/*.md")} - {"slurm"}))
def test_the_first_command_of_a_guide_prints_what_the_guide_shows(name, tmp_path):
    """The guide on Slurm shows no output, and its first command needs a cluster."""
    guide = page(f"docs/guides/{name}.md")
    example = examples(guide)[0]
    assert guide.partition("```sh\n")[2].startswith(example.commands)
    write_files(guide, tmp_path)
    for arguments in example.arguments(tmp_path):
        easier = [f"target.loss={EASY[name]}"] if STUDY in arguments else []
        output = type_in(tmp_path, *arguments, *easier)
    printed = example.excerpt(output)
    assert len(printed.splitlines()) == len(example.shown.splitlines()), output
    if example.kind == "virtual":
        for line, shown in zip(CLOCK_LINE.findall(printed), CLOCK_LINE.findall(example.shown), strict=True):
            assert_as_shown(line, Example("", shown, []))


def test_an_excerpt_has_the_labels_and_as_many_rows_as_the_page():
    example = Example("twinclock run", "name\n  target   old\n\n# head\n1 old\n", [])
    output = "name: 10 samples\n\nname\n  target   new\n  sim error  none\n\n# head\n1 new\n2 more\n"
    assert example.excerpt(output) == "name\n  target   new\n\n# head\n1 new\n"
    with pytest.raises(ValueError, match="begins with name"):
        example.excerpt("name: 10 samples\n")


def test_an_excerpt_leaves_out_the_baselines_name_if_the_page_does():
    example = Example("twinclock run", "name\n  speedup  1x, ...\n", [])
    assert example.excerpt("name\n  speedup  2x, against sgd (real)\n") == "name\n  speedup  2x, ...\n"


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
