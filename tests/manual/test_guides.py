"""The guides are followed: files are written as they are shown, and their commands run."""

import json
import re
import shlex
import textwrap

import pytest
from commands import command, module
from composed import setup
from extras import needs
from pages import ROOT, arguments, page, shown, write_study

from harness.settings.composing import composed

QUICK = ["budget.observations=4", "tracking=files", "baseline=none"]
ALGORITHMS, PROBLEMS, CLUSTERS = (f"docs/guides/{name}.md" for name in ("algorithms", "problems", "clusters"))
COMPOSING = f"{ALGORITHMS}#Write an outer algorithm"
STREAMS, TUNE = "docs/guides/data.md#Streams", "docs/guides/tune.md"
HOGWILD = "docs/guides/hogwild.md"
NUMA = "docs/guides/numa.md"
HUGGING_FACE = "docs/guides/huggingface.md"
# This is local SGD around the lines of the guide that skip autograd. It averages changes, as the built-in one does.
DIRECT = """
import torch.distributed as dist

from twinclock import FlatModel, GradientAlgorithm


class Direct(GradientAlgorithm):
    synchronous = decentralised = True

    def train(self, worker, problem):
        {build}
        common = model.weights.clone()
        for step, batch in enumerate(worker.batches(problem, self.batch_size), start=1):
        {step}
            if step % 8 == 0:
                change = (common - model.weights).div_(worker.num_workers)
                dist.all_reduce(change)
                model.weights.copy_(common.sub_(change))
        {observe}
"""


def test_a_result_follows_each_block_of_at_most_two_commands():
    """A result is a block of output, or a paragraph with a figure or with what the reader should see."""
    lacking = []
    for guide in ROOT.glob("docs/guides/*.md"):
        for block, after in re.findall(r"^```sh\n([^`]*)```\n(?=(```text|(?:(?!```).+\n)*))", guide.read_text(), re.M):
            has_result = re.search(r"```text|\b\d|\bprints\b|\bshould\b", after)
            if not has_result or block.replace("\\\n", "").count("\n") > 2:
                lacking.append(f"{guide.name}: {block}")
    assert lacking == []


@pytest.mark.slow
def test_eight_replicas_reach_the_target_and_the_variants_end_with_the_guides_losses(tmp_path):
    (line,) = shown(f"{HOGWILD}#Replicas")
    words = [*line.split(), *QUICK]
    assert "reached after" in command(*words, runs_dir=tmp_path).stdout
    remedies = re.findall(r"^\| `(\S+)` \| ([\d.]+) \|", page(HOGWILD), re.M)
    assert len(remedies) == 3
    for setting, loss in remedies:
        (found,) = re.findall(r"train/loss (\S+) at the end", command(*words, setting, runs_dir=tmp_path).stdout)
        assert float(found) == pytest.approx(float(loss), abs=0.01), setting  # the guide has two decimals


@pytest.mark.slow
def test_hogwild_takes_the_settings_of_its_guide():
    rows = re.findall(r"^\| `(\S+)=(\S+)` \|", page(f"{HOGWILD}#Locks and layouts"), re.M)
    assert rows
    for key, values in rows:
        for value in values.split(","):
            setup("algorithm=hogwild", "hardware=sim_numa2", "hardware.num_workers=8", f"{key}={value}")


@pytest.mark.slow
def test_a_shared_model_is_twice_as_slow_on_two_sockets_and_replicas_gain(tmp_path):
    (simulated,) = shown(f"{NUMA}#One socket against two")
    outcome = command(*shlex.split(simulated), *QUICK, "budget.epochs=1", runs_dir=tmp_path)
    assert outcome.returncode == 0, outcome.stderr
    rates = []
    for path in sorted(tmp_path.glob("sweeps/*/*/summary.json")):
        rates.append(json.loads(path.read_text())["perf/samples_per_s"])
    shared_on_one, replica_on_one, shared_on_two, replicas_on_two = rates
    # The guide's throughputs are 0.57, 0.58, 0.27 and 1.95. A tenth allows for the shorter run.
    assert replica_on_one / shared_on_one == pytest.approx(0.58 / 0.57, rel=0.1)
    assert shared_on_two / shared_on_one == pytest.approx(0.27 / 0.57, rel=0.1)
    assert replicas_on_two / shared_on_one == pytest.approx(1.95 / 0.57, rel=0.1)


def test_the_older_name_of_a_preset_has_its_values():
    older = composed(["experiment=tutorial"])
    assert older == composed(["experiment=digits_adamw"])
    assert older.target.loss == 0.2


@pytest.mark.slow(except_for=["--config-dir my_study algorithm=my_local_sgd experiment=mnist1d hardware=cpu"])
@pytest.mark.parametrize("line", [line for line in shown(ALGORITHMS) if "my_local_sgd" in line])
def test_own_algorithm_runs_from_its_own_folder(tmp_path, line):
    assert 0 < write_study(ALGORITHMS, tmp_path)["my_study/my_local_sgd.py"] <= 32
    little = ["problem.samples=1000", "problem.minibatch_size=8", "problem.layers=1", "budget.epochs=0.3"]
    little += ["budget.observations=4", "tracking=files"]
    outcome = command(*arguments(line, tmp_path), *little, runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    assert "my_local_sgd" in outcome.stdout and "speedup" in outcome.stdout


@pytest.mark.slow
def test_own_algorithm_ties_with_the_built_in_one_if_it_skips_autograd_and_else_has_a_caveat(tmp_path):
    write_study(ALGORITHMS, tmp_path)
    (block,) = re.findall(r"```python\n(.*?)```", page(f"{ALGORITHMS}#Skip autograd"), re.S)
    build, _, *step, observe = block.splitlines()
    source = DIRECT.format(build=build, step="\n        ".join(step), observe=observe)
    (tmp_path / "my_study/direct.py").write_text(source)
    (tmp_path / "my_study/algorithm/direct.yaml").write_text(
        "{_target_: direct.Direct, learning_rate: 1, batch_size: 32}"
    )
    line = "-m --config-dir my_study algorithm=local_sgd,direct,my_local_sgd algorithm.learning_rate=1"
    line += " algorithm.batch_size=32 problem.synthetic_samples=4000 hardware=sim_ethernet hardware.num_workers=2"
    line += " budget.steps=64 target.loss=null"
    outcome = command(*arguments(line, tmp_path), *QUICK, runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    summaries = [json.loads(path.read_text()) for path in sorted(tmp_path.glob("runs/sweeps/*/*/summary.json"))]
    assert [summary["run/skips_autograd"] for summary in summaries] == [True, True, False]
    assert summaries[1]["train/loss"] == pytest.approx(summaries[0]["train/loss"], rel=1e-6)  # float32
    assert re.search(r"(local_sgd and direct|direct and local_sgd) on 2 workers have the most", outcome.stdout)
    assert "In the row of my_local_sgd, each step pays for autograd" in outcome.stdout


@pytest.mark.slow
def test_own_outer_algorithm_over_fsdp_is_diloco(tmp_path):
    assert 0 < write_study(COMPOSING, tmp_path)["my_study/my_diloco.py"] <= 32
    (line,) = shown(COMPOSING)
    little = "-m", *arguments(line, tmp_path), *QUICK, "budget.steps=9", "problem.dtype=float64", "algorithm.period=4"
    both = [word.replace("=my_diloco", "=my_diloco,diloco") for word in little]
    outcome = command(*both, runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    own, built_in = (
        json.loads(path.read_text())["train/loss"] for path in tmp_path.glob("runs/sweeps/*/*/summary.json")
    )
    assert own == pytest.approx(built_in, rel=1e-12)


@pytest.mark.slow
def test_own_outer_algorithm_is_predicted_as_diloco_is(tmp_path):
    write_study(COMPOSING, tmp_path)
    (line,) = shown(COMPOSING)
    line += " problem=transformer_8b problem.layers=2 hardware=sim_sites hardware.num_workers=16"
    both = [word.replace("=my_diloco", "=my_diloco,diloco") for word in arguments(line, tmp_path)]
    outcome = command("-m", *both, "tracking=files", "algorithm.period=8", runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    own, built_in = (json.loads(path.read_text()) for path in tmp_path.glob("runs/sweeps/*/*/summary.json"))
    assert own["predicted/step_s"] == pytest.approx(built_in["predicted/step_s"], rel=0.01)  # one more copy of a shard


def run_for_summary(line, folder, *more):
    """Run a command of the guide to algorithms, and return its summary."""
    write_study(ALGORITHMS, folder)
    outcome = command(*arguments(line, folder), *QUICK, *more, runs_dir=folder / "runs")
    assert outcome.returncode == 0, outcome.stderr
    return json.loads(next(folder.glob("runs/2*/*/summary.json")).read_text())


@pytest.mark.slow
def test_own_compressor_sends_the_guides_bytes_and_is_sign(tmp_path):
    (line,) = shown(f"{ALGORITHMS}#Write a compressor")
    mine = run_for_summary(line, tmp_path / "mine", "budget.steps=3")
    built_in = run_for_summary(line.replace("=signs", "=sign"), tmp_path / "built_in", "budget.steps=3")
    assert mine["comm/bytes_per_update"] == 606 * mine["run/num_workers"]
    assert mine["train/loss"] == built_in["train/loss"]


@pytest.mark.slow
def test_own_rules_end_as_the_guide_says(tmp_path):
    (line,) = shown(f"{ALGORITHMS}#Combine updates")
    assert run_for_summary(line, tmp_path / "median")["train/loss"] == pytest.approx(0.35, abs=0.02)
    mean = run_for_summary(
        line, tmp_path / "mean", "algorithm.combining.rule._target_=twinclock.Mean", "budget.steps=40"
    )
    assert mean["train/loss"] > 2.4  # it begins at 2.32
    noisy = line.replace("algorithm/combining=faulty", "algorithm.combining._target_=rules.ClippedWithNoise")
    assert run_for_summary(noisy, tmp_path / "noisy", "budget.steps=40")["train/loss"] < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("line", shown(STREAMS))
def test_own_stream_runs_from_its_own_folder(tmp_path, line):
    write_study(STREAMS, tmp_path)
    outcome = command(*arguments(line, tmp_path), *QUICK, runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    assert "reached after" in outcome.stdout


@pytest.mark.slow(except_for=["wine"])
@pytest.mark.parametrize("line", shown(PROBLEMS), ids=["flowers", "wine"])
def test_own_problem_runs_from_its_own_folder(tmp_path, line):
    write_study(PROBLEMS, tmp_path)
    outcome = command(*arguments(line, tmp_path), *QUICK, "budget.epochs=4", runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    assert "reached after" in outcome.stdout


def test_own_cluster_is_as_described(tmp_path):
    write_study(CLUSTERS, tmp_path)
    (line,) = [line for line in shown(CLUSTERS) if "my_study" in line]
    outcome = command(*arguments(line, tmp_path), *QUICK, "budget.epochs=0.2", runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    assert "sim-all_reduce-lab-w6-s0" in outcome.stdout


def test_a_run_takes_the_guides_disturbances_and_ends_with_the_death(tmp_path):
    settings = re.findall(r"^\| `'(hardware\..*)'` \|", page(CLUSTERS), re.M)
    assert len(settings) == 6
    chosen = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet"]
    outcome = command(*chosen, *settings, *QUICK, runs_dir=tmp_path)
    assert outcome.returncode == 1
    assert "rank 3 died at 0.01 s" in outcome.stderr


def test_own_metrics_are_recorded(tmp_path):
    """That of the page's problem, and the diagnostic that the page of algorithms adds to its own."""
    write_study(ALGORITHMS, tmp_path)
    write_study(PROBLEMS, tmp_path)
    (block,) = re.findall(r"```python\n(.*?)```", page(f"{ALGORITHMS}#Measure a quantity"), re.S)
    measure = textwrap.indent(block, " " * 12)
    file = tmp_path / "my_study/my_local_sgd.py"
    file.write_text(file.read_text().replace(".backward()\n", f".backward()\n{measure}"))
    (line,) = shown(f"{PROBLEMS}#A problem as a class")
    own = [*arguments(line, tmp_path), "algorithm=my_local_sgd"]
    outcome = command(*own, *QUICK, "budget.epochs=0.2", runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    (found,) = (tmp_path / "runs").rglob("summary.json")
    summary = json.loads(found.read_text())
    assert summary["train/weight_norm"] > 0 and summary["stat/dissimilarity"] >= 0


def executed(line):
    """Run the real command always, and the rest when asked for, because other tests do the like."""
    return pytest.param(line, marks=() if "=cpu" in line else pytest.mark.slow)


@pytest.mark.slow
@pytest.mark.parametrize("line", [executed(line) for line in shown(f"{TUNE}#Search within one run")])
def test_the_search_commands_of_the_guide_run(tmp_path, line):
    small = ["problem.hidden_sizes=[4]", "budget.epochs=0.5", *QUICK]
    outcome = command(*shlex.split(line), *small, runs_dir=tmp_path)
    assert outcome.returncode == 0, outcome.stderr
    assert len([*tmp_path.rglob("summary.json")]) == 1


LAUNCHES = [
    (guide, line)
    for guide in ("docs/guides/launcher.md", "docs/guides/full_size.md")
    for line in re.findall(r"^twinclock launch ([^#\n]*)", page(guide), re.M)
]


@pytest.mark.slow
@pytest.mark.parametrize(("guide", "line"), LAUNCHES)
def test_the_guides_own_script_runs(tmp_path, guide, line):
    write_study(guide, tmp_path)
    words = arguments(line.replace("sim_here", "sim_cpu"), tmp_path)  # which needs no calibration
    outcome = module("harness.commands.launch", "tracking=none", *words)
    assert outcome.returncode == 0, outcome.stderr
    assert " a step (median" in outcome.stderr


@needs("peft")
@pytest.mark.slow
def test_the_commands_for_fine_tuning_end_with_a_winner_and_the_time_of_an_epoch(tmp_path):
    """The guide's tiny model stands in for the pretrained one, which would be downloaded."""
    write_study(HUGGING_FACE, tmp_path)
    (named_text,) = re.findall(r"\{path: (\S+),", page(HUGGING_FACE))
    assert (ROOT / named_text).is_file()
    text = tmp_path / "my_study/book.txt"
    text.write_text(text.read_text() * 200)
    tiny = [f"problem.model={tmp_path}/my_study/config.json", "problem.pretrained=false", "problem.tokenizer=bytes"]
    tiny += [f"problem.path={text}", "tracking=files"]
    *trainings, prediction = shown(f"{HUGGING_FACE}#Fine-tune a pretrained model")
    assert len(trainings) == 2
    for line in trainings:
        faster = "problem.minibatch_learning_rate=0.01"
        outcome = command(*arguments(line, tmp_path), *tiny, faster, runs_dir=tmp_path / "trained")
        assert outcome.returncode == 0, outcome.stderr
        assert "time until train/loss <=" in outcome.stdout
        assert "conclusion  On sim_gpu_ethernet" in outcome.stdout
    outcome = command(*arguments(prediction, tmp_path), *tiny, runs_dir=tmp_path / "predicted")
    assert outcome.returncode == 0, outcome.stderr
    assert re.search(r"virtual m?s an epoch", outcome.stdout)
    (path,) = tmp_path.glob("predicted/**/summary.json")
    summary = json.loads(path.read_text())
    num_tokens = 32 * summary["perf/time_per_epoch_s"] * summary["perf/samples_per_s"]
    assert num_tokens == pytest.approx(0.9 * text.stat().st_size, abs=64)  # a tenth is held out, in whole samples
