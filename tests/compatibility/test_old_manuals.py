"""The Python examples in the manual of each release run unchanged. `written_before/manuals/` has copies of them.

An example that several releases have runs once. One that shows only a part of a program gets the rest from its test.
"""

import json
import re
from functools import partial
from textwrap import dedent, indent

import composed
import pytest
import safetensors.torch
import torch
import torch.distributed.checkpoint as dcp
from commands import command, python
from pages import arguments, page, shown, write_study
from torch.distributed.checkpoint import state_dict

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated, use :DeprecationWarning")
FIRST, SECOND, THIRD, FOURTH = (
    f"tests/compatibility/written_before/manuals/{commit}.txt#"
    for commit in ("cc65a7c", "485e8e7", "b369b6d2", "2ac14e8b")
)
QUICK = ["budget.observations=2", "tracking=files", "baseline=none"]
PAGES_WITH_FILES = [FIRST + "README", THIRD + "problems"]
PAGES_WITH_FILES += [SECOND + name for name in ("algorithms", "metrics", "problems")]
PAGES_WITH_FILES += [FOURTH + name for name in ("algorithms", "data", "optimizers", "problems", "tutorial")]


def list_examples(name):
    return re.findall(r"```python\n(.*?)```", page(name), re.S)


def run_example(name, number=0, **given):
    exec(dedent(list_examples(name)[number]), given)
    return given


def run_line(line, folder, *more):
    budget = [] if "transformer_8b" in line else ["budget.steps=9"]  # a prediction needs whole periods
    done = command(*arguments(line, folder), *QUICK, *budget, *more, runs_dir=folder / "runs")
    assert done.returncode == 0, done.stderr
    (summary,) = folder.glob("runs/*/*/summary.json")
    return json.loads(summary.read_text()), done.stdout + done.stderr


def list_commands():
    """Yield every command. With `test_written_before.py`, CI runs one for each of our classes that they extend."""
    for name in PAGES_WITH_FILES:
        for number, line in enumerate(shown(name)):
            is_in_ci = re.search("=layered_wine|=my_diloco.*digits|=inverse_root", line) or name == SECOND + "metrics"
            mark = () if is_in_ci else pytest.mark.slow
            yield pytest.param(name, line, marks=mark, id=f"{name.rpartition('/')[2].replace('.txt#', '-')}-{number}")


@pytest.mark.parametrize(("name", "line"), list(list_commands()))
def test_files_run_with_their_command(name, line, tmp_path):
    write_study(name, tmp_path)
    summary, _ = run_line(line, tmp_path)
    assert summary["predicted/step_s" if "transformer_8b" in line else "train/loss"] > 0


def test_parts_of_an_algorithm_run_together(tmp_path):
    """The class that tracks its state gets the loop of all-reduce, the measurement and the preflight."""
    write_study(SECOND + "algorithms", tmp_path)
    whole, preflight = list_examples(SECOND + "algorithms")
    imports = whole.partition("@dataclass")[0]
    imports += "from algorithms.base import Axis, Preflight\nfrom harness.errors import require\n"
    body = list_examples(FOURTH + "two_clocks")[0].partition(":\n")[2]
    body = indent(f"    learning_rate = self.learning_rate\n{body}", " " * 8)
    code = imports + list_examples(THIRD + "checkpoints")[1] + body + list_examples(SECOND + "metrics")[1] + preflight
    (tmp_path / "my_study/my_local_sgd.py").write_text(code)
    line = shown(SECOND + "algorithms")[0]
    summary, printed = run_line(line, tmp_path, "algorithm.period=1", "checkpoint.every_epochs=1")
    assert "train/gradient_norm_mean" in summary and "averages at every step" in printed


@pytest.mark.filterwarnings("ignore:torch.distributed is")
def test_weights_and_checkpoints_load(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    line = "algorithm=all_reduce problem=digits_mlp hardware=sim_ethernet algorithm/optimizer=adamw"
    run_line(line, tmp_path, "checkpoint.every_epochs=0.05", "checkpoint.keep=2", "hardware.num_workers=2")
    (weights,) = tmp_path.glob("runs/*/*/model.safetensors")
    saved = max(weights.parent.glob("checkpoints/[0-9]*"))
    for link, target in (("runs/<date>/<run>", weights.parent), ("RUN_FOLDER/checkpoints/7", saved)):
        (tmp_path / link).parent.mkdir(parents=True)
        (tmp_path / link).symlink_to(target)
    build_model = partial(composed.unchecked("problem=digits_mlp").problem.build_model, torch.device("cpu"), 0)
    model = run_example(THIRD + "checkpoints", MyModel=build_model, safetensors=safetensors)["model"]
    assert not torch.equal(model[0].weight, build_model()[0].weight)
    optimizer = torch.optim.AdamW(model.parameters())
    run_example(FOURTH + "checkpoints", 1, **vars(state_dict), dcp=dcp, model=model, optimizer=optimizer)
    assert optimizer.state[model[0].weight]["exp_avg"].any()


SCRIPTS = {  # by page: the lines before its examples, and what is true after them
    "compare": (
        "import plotly.graph_objects as go\ngo.Figure.show = lambda figure: None",
        "figure.data[0].y == (1.0, 1.9, 3.4)",
    ),
    "python": (
        "import torch\nnet = torch.nn.Linear(2, 2)\n"
        "train_set = torch.utils.data.TensorDataset(torch.eye(2).repeat(128, 1), torch.arange(256) % 2)",
        "result.summary['train/loss'] > 0",
    ),
    "tune": (  # a loose target and two workers shorten its many runs
        "import functools, twinclock\nsmall = 'problem.target_loss=2', 'budget.epochs=1', 'hardware.num_workers=2'\n"
        "twinclock.tune = functools.partial(twinclock.tune, *small)",
        "best['algorithm'].startswith(('ddp', 'local_sgd'))",
    ),
}


@pytest.mark.slow(except_for=["compare"])
@pytest.mark.parametrize("name", list(SCRIPTS))
def test_scripts_run(name, tmp_path):
    before, afterwards = SCRIPTS[name]
    script = tmp_path / "script.py"
    script.write_text("\n".join([before, *list_examples(FOURTH + name), f"assert {afterwards}"]))
    done = python(script, cwd=tmp_path, timeout_s=400)
    assert done.returncode == 0, done.stderr
