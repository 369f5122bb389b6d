"""`import twinclock`: runs, results and comparisons in scripts and notebooks."""

import gc
import glob
import os
import random
import re
import signal
import subprocess
import sys
import threading
import time
import types

import cloudpickle
import numpy as np
import pytest
import torch
from commands import ROOT, python
from composed import config
from extras import needs
from omegaconf import OmegaConf
from patience import PATIENCE_S
from run_folders import write_run
from safetensors.torch import save_file
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import twinclock
from harness.api import forking
from harness.api.pickling import protect_classes
from harness.api.trained import trained_model
from harness.records.record import Record

SMALL = ("algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2", "baseline=none", "tracking=none")


def callers_state():
    handlers = [signal.getsignal(each) for each in (signal.SIGINT, signal.SIGTERM)]
    generators = random.getstate(), np.random.get_state()[1].tolist(), torch.get_rng_state().tolist()
    return generators, handlers, threading.enumerate(), torch.get_num_threads(), dict(os.environ)


def test_a_local_model_trains_as_in_a_plain_loop_and_the_caller_is_unchanged(capsys):
    class Net(nn.Linear):
        def forward(self, inputs):
            return super().forward(inputs).tanh()

    model, inputs, labels = Net(3, 2).double(), torch.randn(8, 3).double(), torch.arange(8) % 2
    before = callers_state()
    forward = Net.forward
    whole_batches = "algorithm.batch_size=4", "algorithm.learning_rate=0.5", "budget.epochs=3"
    result = twinclock.run(*SMALL, *whole_batches, model=model, dataset=TensorDataset(inputs, labels))
    trained = result.model
    assert callers_state() == before and result.summary["run/name"] in capsys.readouterr().out
    assert Net.forward is forward
    for _ in range(3):
        gradients = torch.autograd.grad(nn.functional.cross_entropy(model(inputs), labels), [*model.parameters()])
        for parameter, gradient in zip(model.parameters(), gradients, strict=True):
            parameter.data -= 0.5 * gradient
    torch.testing.assert_close(trained.state_dict(), model.state_dict(), rtol=1e-12, atol=1e-12)
    assert isinstance(trained, Net) and result.to_dataframe()["progress/epoch"].tolist() == [0, 1, 2, 3]


def test_models_of_a_class_that_the_caller_lacks_each_keep_the_globals_of_their_run():
    gc.freeze()  # so that the collection searches only newer objects
    cell = {"__name__": "__main__"}
    exec("class Scaled:\n    def get_scale(self): return SCALE", cell)
    pickles = []
    for cell["SCALE"] in (1, 5):
        pickles.append(cloudpickle.dumps(cell["Scaled"]()))
    del cell
    gc.collect()
    loaded = []
    for each in pickles:
        with protect_classes():
            loaded.append(cloudpickle.loads(each))
    assert [each.get_scale() for each in loaded] == [1, 5]


def test_the_trained_weights_do_not_get_into_a_layer_that_the_users_module_holds(tmp_path, monkeypatch):
    held = nn.Linear(3, 2)
    before = held.weight.clone()
    module = types.ModuleType("holding")
    module.make_model = lambda: nn.Sequential(held)
    module.make_data = lambda: TensorDataset(torch.ones(4, 3), torch.arange(4) % 2)
    monkeypatch.setitem(sys.modules, "holding", module)
    named = {"model": "holding.make_model", "dataset": "holding.make_data", "loss": "torch.nn.CrossEntropyLoss"}
    problem = OmegaConf.to_container(config("problem=custom").problem) | named
    save_file({"0.weight": torch.ones(2, 3), "0.bias": torch.ones(2)}, tmp_path / "model.safetensors")
    model = trained_model(tmp_path, {"problem": problem, "seed": 0})
    assert model[0].weight.eq(1).all() and torch.equal(held.weight, before)


def test_mistakes_raise_exceptions(tmp_path):
    model, dataset = nn.Linear(3, 2), TensorDataset(torch.zeros(8, 3))
    with pytest.raises(twinclock.UserError, match="algorithm=dpp is unknown: did you mean ddp"):
        twinclock.run("algorithm=dpp", "tracking=none")
    with pytest.raises(twinclock.UserError, match="takes settings such as"):
        twinclock.run("-m")
    with pytest.raises(twinclock.UserError, match=r"dataset= must be a map-style dataset.*DataLoader"):
        twinclock.run(model=model, dataset=DataLoader(dataset))
    with pytest.raises(twinclock.UserError, match="problem must be left out"):
        twinclock.run("problem=cnn", model=model, dataset=dataset)
    model.lock = threading.Lock()
    with pytest.raises(twinclock.UserError, match="model= cannot be pickled"):
        twinclock.run(f"runs_dir={tmp_path}", model=model, dataset=dataset)
    for call in (twinclock.load, twinclock.compare):
        with pytest.raises(twinclock.UserError, match=re.escape(str(tmp_path))):
            call(tmp_path)


def test_stored_runs_give_dataframes_and_figures(tmp_path):
    results = []
    for kind, time_s in (("real", 2.0), ("simulated", 3.0)):
        folder = write_run(
            tmp_path / kind, kind, target__time_s=time_s, target__reached=True, target__value=0.33, train__loss=0.33
        )
        for epoch, loss in enumerate((1.0, 0.33)):
            Record(folder).append(
                {"progress/epoch": epoch, "progress/sample": epoch, "time/run_s": epoch * time_s, "train/loss": loss}
            )
        results.append(twinclock.load(folder))
    comparison = twinclock.compare(results)
    (row,) = comparison.to_dataframe().to_dict("records")
    assert (row["real_time_s"], row["simulated_time_s"]) == pytest.approx((2.0, 3.0))
    assert "fastest real" in repr(comparison) and results[0].summary["run/name"] in repr(results[0])
    assert len(comparison.figures["loss_over_time"].data) > len(results[0].figures["loss_over_time"].data)
    with pytest.raises(twinclock.UserError, match=r"has no model\.safetensors"):
        _ = results[0].model


@pytest.mark.slow
def test_the_manuals_first_example_runs(tmp_path, monkeypatch):
    code, names = re.findall(r"```python\n(.*?)```", (ROOT / "docs/reference/python.md").read_text(), re.S)[0], {}
    monkeypatch.chdir(tmp_path)
    exec(code, names)
    assert names["result"].summary["target/reached"]


def test_importing_imports_nothing_heavy_and_the_manual_lists_every_name():
    code = "import sys, twinclock; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert not {"torch", "numpy", "hydra", "harness"} & set(done.stdout.split())
    table = (ROOT / "docs/reference/python.md").read_text().partition("| to | names |")[2].partition("\n\n")[0]
    assert sorted(re.findall(r"`(\w+)`", table)) == dir(twinclock)
    assert all(getattr(twinclock, name) for name in dir(twinclock))


@pytest.mark.slow
def test_the_runner_takes_a_configuration_from_hydras_compose(tmp_path):
    code = f"""
from hydra import compose, initialize_config_dir
from harness.runner.run import run_config
with initialize_config_dir({str(ROOT / "conf")!r}, version_base="1.3"):
    settings = ["experiment=smallest", "algorithm=diloco", "hardware=sim_ethernet_1g", "baseline=none"]
    run_config(compose("config", settings))
"""
    done = python("-c", code, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert len(list(tmp_path.glob("runs/*/*-diloco-sim_ethernet_1g/summary.json"))) == 1


@pytest.mark.slow(except_for=["9"])
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_a_run_ends_with_its_caller_and_keeps_its_files(tmp_path, ending):
    settings = (*SMALL[:-1], "tracking=files", "problem=digits_mlp", "budget.epochs=1e5")
    code = f"import sys; sys.path.append({str(ROOT)!r}); import twinclock; twinclock.run(*{settings})"
    with subprocess.Popen([sys.executable, "-c", code], cwd=tmp_path, stdout=-3, stderr=-3) as caller:
        try:  # unlike Path.glob, this function allows for a folder that is deleted while it looks
            until(lambda: glob.glob("runs/*/*/summary.json", root_dir=tmp_path))
        finally:  # otherwise a failure would wait for 100,000 epochs
            caller.send_signal(ending)
    (summary,) = tmp_path.glob("runs/*/*/summary.json")
    until(lambda: twinclock.load(summary.parent).summary["run/status"] == "interrupted")


def test_the_fork_servers_stamp_changes_with_the_environment_and_with_preloaded_code(tmp_path, monkeypatch):
    def stamp():
        return forking.surroundings([str(tmp_path)])

    stamps = [stamp()]
    (tmp_path / "my_model.py").write_text("")  # only a run's own process imports it
    assert stamp() == stamps[0]
    (tmp_path / "algorithms").mkdir()
    for change in (
        lambda: (tmp_path / "algorithms/ddp.py").write_text("a = 1"),
        lambda: (tmp_path / "algorithms/ddp.py").write_text("a = 2"),
        lambda: monkeypatch.setenv("OMP_NUM_THREADS", "7"),
        lambda: monkeypatch.chdir(tmp_path),
    ):
        change()
        stamps.append(stamp())
    assert len(set(stamps)) == len(stamps)


OWN_PROBLEM = """
import os
from dataclasses import dataclass
from harness.problems.built_in.mlp import DigitsMLP

LOG = open(__file__ + ".log", "a")
LOG.write("{version} ")

@dataclass(frozen=True)
class Mine(DigitsMLP):
    def evaluate(self, model):
        return super().evaluate(model) | {{"eval/version": {version}, "eval/parent": os.getppid()}}
"""


@pytest.mark.slow
def test_later_runs_are_forked_with_equal_results_and_see_the_users_edited_files(tmp_path, request):
    def run(version, *more):
        (tmp_path / "mine.py").write_text(OWN_PROBLEM.format(version=version))
        (tmp_path / "problem/mine.yaml").write_text("defaults: [digits_mlp, _self_]\n_target_: mine.Mine")
        own = "problem=mine", "budget.epochs=0.1", f"runs_dir={tmp_path / 'runs'}"
        return twinclock.run(*SMALL[:-1], "tracking=files", *own, *more, config_dir=tmp_path).summary

    request.addfinalizer(forking.stop)
    (tmp_path / "problem").mkdir()
    first, second, third = map(run, (1, 20, 300))
    assert [each["eval/version"] for each in (first, second, third)] == [1, 20, 300]
    assert (tmp_path / "mine.py.log").read_text() == "1 20 300 "
    assert first["eval/parent"] == os.getpid() != second["eval/parent"] == third["eval/parent"]
    assert first["train/loss"] == third["train/loss"] and first["time/run_s"] == third["time/run_s"]
    with pytest.raises(twinclock.UserError, match="did you mean ddp"):
        run(1, "algorithm=dpp")

    def interrupt():
        until(lambda: len([*tmp_path.glob("runs/*/*/summary.json")]) > 3)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    threading.Thread(target=interrupt).start()
    with pytest.raises(KeyboardInterrupt):
        run(1, "budget.epochs=1e5")
    assert twinclock.load(max(tmp_path.glob("runs/*/*/summary.json")).parent).summary["run/status"] == "interrupted"
    assert run(1)["eval/parent"] == third["eval/parent"]
    os.kill(int(third["eval/parent"]), signal.SIGKILL)
    assert run(1)["eval/parent"] == os.getpid()


def until(condition):
    deadline_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


@pytest.mark.slow
@needs("nbclient")
def test_the_example_notebook_runs_and_shows_figures(tmp_path):
    kernel = {"PYTHONPATH": str(ROOT), "JUPYTER_RUNTIME_DIR": str(tmp_path), "IPYTHONDIR": str(tmp_path)}
    code = f"""
import nbclient, nbformat
notebook = nbclient.execute(nbformat.read({str(ROOT / "experiments/example.ipynb")!r}, 4), timeout={int(PATIENCE_S)})
for output in (each for cell in notebook.cells for each in cell.get("outputs", ())):
    print(output.get("text", ""), *output.get("data", ()))
"""
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, env=os.environ | kernel, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert "\x1b" not in done.stdout
    assert "fastest simulated" in done.stdout and done.stdout.count("application/vnd.plotly.v1+json") == 3
