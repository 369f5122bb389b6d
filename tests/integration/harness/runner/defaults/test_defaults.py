"""Defaults that give way to the chosen options, and values of users that do not."""

from operator import attrgetter

import pytest
from hydra.core.hydra_config import HydraConfig
from omegaconf import OmegaConf
from quick_problem import name_problem

from algorithms.all_reduce import AllReduce
from harness.commands.tune.cases import rows_of
from harness.compare.reading.settings import settings
from harness.errors import UserError
from harness.records.manifest import manifest
from harness.records.record import Record
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.identity import describe_run
from harness.runner.rates.running import MOST_EPOCHS, stop_at_target
from harness.runner.run import run_config
from harness.settings.composing import composed
from harness.settings.defaults import Defaults
from harness.settings.folders import CONF
from harness.settings.invocation import Invocation, restored
from harness.settings.options import plain, with_parts
from harness.settings.outside_hydra import as_hydra_run
from twinclock import Suggestion

SIMULATED, FEW = "hardware=sim_ethernet", "problem.synthetic_samples=2000"
ADAMW, DIGITS = "algorithm/optimizer=adamw", "problem=digits_mlp"


def typed(*overrides, config_dir=None):
    """The unchecked setup of a command line, and its configuration."""
    config = composed(name_problem([SIMULATED, *overrides]), config_dir, as_hydra=True)
    return build_setup(config), OmegaConf.masked_copy(config, [key for key in config if key != "hydra"])


@pytest.mark.parametrize(
    ("overrides", "rate", "epochs"),
    [
        (["algorithm=ddp", "hardware.num_workers=1"], 128, 10),
        (["algorithm=gossip", "hardware.num_workers=4"], 512, 10),
        (["algorithm=ddp", "hardware.num_workers=32"], 1024, 40),
        (["algorithm=parameter_server"], 128, 10),
        (["algorithm=parameter_server", "algorithm/inner=all_reduce", "algorithm.inner.num_workers=4"], 512, 10),
        (["algorithm=parameter_server", "algorithm.consistency=backup_workers"], 1024, 10),
        (["algorithm=elastic_averaging"], 1024, 10),
        (["algorithm=ddp", ADAMW], 0.3, 10),
        (["algorithm=ddp", ADAMW, FEW], 0.3, 10),
        (["algorithm=ddp", ADAMW, "problem=huggingface", "problem.path=a.txt"], 1e-4, 10),
        (["algorithm=ddp", "algorithm/optimizer=torch", "problem=cnn"], 0.01, 40),
        (["algorithm=ddp", FEW], 1024, 10),
        (["algorithm=ddp", "problem.l2=1e-12"], 1024, 10),
        (["algorithm=ddp", "algorithm.linear_scaling=true"], 128, 10),
        (["algorithm=ddp", "algorithm.batch_size=128"], 256, 10),
        (["algorithm=ddp", "hardware.num_workers=32", "algorithm.learning_rate=128"], 128, 40),
        (["algorithm=ddp", "hardware.num_workers=32", "budget.epochs=10"], 1024, 10),
        (["algorithm=ddp", "hardware.num_workers=32", "budget.steps=5"], 1024, None),
        (["algorithm=ddp", ADAMW, "problem.minibatch_learning_rate=128"], 128, 10),
        (["algorithm=hogwild", DIGITS], 0.15, 20),
        (["algorithm=hogwild", DIGITS, "algorithm.batch_size=1"], 0.1, 10),
        (["algorithm=hogwild", DIGITS, "algorithm.batch_size=1", "problem.learning_rate=0.01"], 0.01, 10),
        (["algorithm=hogwild", "hardware=sim_cpu", "algorithm.optimizer.weight_decay=1e-12"], 0.25, 10),
        (["algorithm=ddp", "hardware.num_workers=1", "problem.minibatch_size=512"], 128, 10),
        (["algorithm=pipeline", "problem.target_loss=0.05"], 0.15, 10),
        (["algorithm=federated", ADAMW], 0.3, 12.5),
        (["algorithm=ensemble", ADAMW], 0.3, 40),
    ],
)
def test_only_a_default_learning_rate_and_budget_give_way(overrides, rate, epochs):
    setup, config = typed(*overrides)
    assert (setup.algorithm.learning_rate, setup.settings.budget.epochs) == (rate, epochs)
    assert (config.algorithm.learning_rate, config.budget.epochs) == (rate, epochs)
    assert build_setup(config) == setup


def test_values_in_a_users_files_keep_their_meaning(tmp_path):
    files = {
        "problem/inherits": "defaults: [digits_mlp, _self_]\nhidden_sizes: [8]",
        "problem/chooses": "defaults: [digits_mlp, _self_]\nminibatch_learning_rate: 0.15",  # equal to the default
        "experiment/mine": "# @package _global_\nalgorithm: {learning_rate: 4.0e-3}",
    }
    for name, text in files.items():
        (path := tmp_path / f"{name}.yaml").parent.mkdir(exist_ok=True)
        path.write_text(text)
    chosen = [["problem=inherits"], ["problem=chooses"], ["algorithm=diloco", "experiment=mine"]]
    setups = [typed("algorithm=ddp", ADAMW, *each, config_dir=tmp_path)[0] for each in chosen]
    assert [each.algorithm.learning_rate for each in setups] == [4e-3, 0.15, 4e-3]


@pytest.mark.parametrize(
    ("chosen", "default"),
    [
        ("algorithm=hyperparameter_search algorithm/optimizer=sgd", "algorithm.space.momentum=uniform(0.0, 0.95)"),
        ("algorithm=fedbuff algorithm/compression=top_k", "algorithm.compression.error_feedback=true"),
        ("algorithm=stochastic_gradient_push algorithm/compression=top_k", "algorithm/mixing=one_peer_exponential"),
        ("algorithm=pipeline", "hardware.num_workers=8"),
        ("algorithm=tensor_parallel hardware=sim_wan", "hardware.num_workers=6"),
    ],
)
def test_a_default_that_another_option_refuses_gives_way_unless_it_is_typed(chosen, default):
    overrides = [*chosen.split(), *([] if "num_workers" in default else [FEW])]
    notices = check_setup(typed(*overrides)[0])[1]
    key = default.partition("=")[0]
    assert any(each.startswith(key.replace("/", ".")) and "replaces the default" in each for each in notices)
    with pytest.raises(UserError, match=key.rpartition(".")[2]):
        check_setup(typed(*overrides, default)[0])


@pytest.mark.parametrize(
    ("algorithm", "hardware", "offered", "used"),
    [("parameter_server", "sim_edges", 4, 3), ("parameter_server", "sim_torus", 16, 15), ("hogwild", "sim_dgx", 16, 8)],
)
def test_workers_that_the_hardware_would_refuse_give_way_unless_they_are_typed(algorithm, hardware, offered, used):
    chosen = [f"algorithm={algorithm}", f"hardware={hardware}", DIGITS]
    setup, notes = check_setup(typed(*chosen)[0])
    assert setup.num_workers == used
    assert any(note.startswith(f"hardware.num_workers={used} replaces") for note in notes)
    with pytest.raises(UserError):
        check_setup(typed(*chosen, f"hardware.num_workers={offered}")[0])


def test_the_default_rate_falls_with_the_regulariser():
    setups = [typed("algorithm=all_reduce", FEW, f"problem.l2={l2}")[0] for l2 in (1e-6, 2e-3, 0.1)]
    rates = [run.algorithm.learning_rate for run in setups]
    assert 1024 == rates[0] > rates[1] > rates[2]
    assert all(run.algorithm.learning_rate < 2 / run.problem.l2 for run in setups)


def test_the_trackers_texts_have_the_values_that_the_run_uses():
    name = "tracking.name='${algorithm.learning_rate} on ${hardware.num_workers}'"
    setup, config = typed("algorithm=pipeline", ADAMW, name)
    assert setup.tracking.name == config.tracking.name == "0.004 on 2"


def test_defaults_that_follow_the_workers_leave_an_algorithm_one_name_and_one_line():
    manifests = []
    for num_workers in (1, 2, 16):
        setup, config = typed("algorithm=gossip", f"hardware.num_workers={num_workers}")
        manifests.append(manifest(describe_run(setup, OmegaConf.to_container(config, resolve=True), None), []))
    assert [each["config"]["algorithm"]["learning_rate"] for each in manifests] == [128, 256, 1024]
    assert all(each["name"].startswith("sim-gossip-") for each in manifests)
    assert len({frozenset(settings(each, "algorithm").items()) for each in manifests}) == 1


@pytest.mark.parametrize(
    "files",
    [
        {"mine": "# @package _global_\nseed: 1", "by_algorithm/mine_diloco": "learning_rate: 4.0e-3"},
        {
            "mine": "# @package _global_\ndefaults: [base]",
            "base": "# @package _global_\nalgorithm: {learning_rate: 4.0e-3}",
        },
    ],
    ids=["by_algorithm", "inherited"],
)
def test_a_value_is_kept_in_every_file_that_an_experiment_brings_in(files, tmp_path):
    (tmp_path / "experiment/by_algorithm").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / f"experiment/{name}.yaml").write_text(text)
    assert typed("algorithm=diloco", config_dir=tmp_path)[0].algorithm.learning_rate == 0.3
    assert typed("algorithm=diloco", "experiment=mine", config_dir=tmp_path)[0].algorithm.learning_rate == 4e-3


def test_an_option_that_an_experiment_chooses_is_kept(tmp_path):
    (tmp_path / "experiment").mkdir()
    text = "# @package _global_\ndefaults:\n  - override /algorithm/mixing: one_peer_exponential"
    (tmp_path / "experiment/mine.yaml").write_text(text)
    chosen = ["algorithm=stochastic_gradient_push", "algorithm/compression=top_k", "experiment=mine", FEW]
    with pytest.raises(UserError, match="algorithm/mixing"):
        check_setup(typed(*chosen, config_dir=tmp_path)[0])


def test_a_configuration_of_hydra_compose_keeps_its_values(monkeypatch):
    monkeypatch.setattr(HydraConfig.instance(), "cfg", None)
    config = composed([SIMULATED, "algorithm=diloco", "algorithm.learning_rate=0.004"])
    with as_hydra_run(config):
        assert build_setup(config).algorithm.learning_rate == 4e-3
    config = composed([SIMULATED, "algorithm=federated", DIGITS])
    with as_hydra_run(config):
        assert build_setup(config).num_workers == 10  # each sampled client has a worker


def test_the_rows_of_a_tuning_have_the_batch_size_of_their_trials():
    (row,), _ = rows_of(["algorithm=hogwild", DIGITS, "hardware=sim_cpu"], [], None)
    trial = build_setup(row.case.config("algorithm.learning_rate=0.5"))
    assert row.setup.algorithm.batch_size == trial.algorithm.batch_size


def test_a_budget_that_has_given_way_does_not_limit_the_trials_of_a_tuned_baseline():
    setup, _ = typed("algorithm=all_reduce", DIGITS)
    assert setup.epochs == 20 and stop_at_target(setup, 0, 1000).settings.budget.epochs == MOST_EPOCHS


def run_in(directory, *overrides, resumes=False):
    """Return the manifest after a run with checkpoints."""
    quick = ["baseline=none", "tracking=files", "budget.observations=1", "target.resolution=null"]
    saved = ["checkpoint.every_s=1000", "checkpoint.keep=1", f"runs_dir={directory.parent}"]
    with restored():
        config = composed(name_problem([SIMULATED, *quick, *saved, *overrides]), as_hydra=True)
        Invocation.current().move_to(directory)
        run_config(OmegaConf.masked_copy(config, [key for key in config if key != "hydra"]), resumes=resumes)
    return Record(directory).manifest()


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("algorithm.batch_size", 8),
        ("problem.test_fraction", 0.1),
        ("hardware.num_workers", 3),
        ("data.order", "storage"),
        ("tracking.project", "mine"),
        ("seed", 3),
        ("budget.epochs", 2.0),
        ("budget.observations", 5),
        ("target.metric", "eval/loss"),
        ("loader.prefetch_factor", 3),
        ("weights.save", False),
        ("checkpoint.keep", 1),
        ("faults.max_restarts", 3),
        ("measured.step_s", 0.5),
    ],
)
def test_a_suggestion_reaches_a_setting_of_every_group(key, value, monkeypatch):
    monkeypatch.setattr(AllReduce, "suggest_defaults", lambda *_: [Suggestion(key, value, "it suits")])
    setup, _ = typed("algorithm=all_reduce", DIGITS)
    holder = setup if hasattr(setup, key.partition(".")[0]) else setup.settings
    assert attrgetter(key)(holder) == value


def test_a_run_with_a_suggested_budget_resumes(tmp_path, monkeypatch):
    monkeypatch.setattr(AllReduce, "suggest_defaults", lambda *_: [Suggestion("budget.epochs", 0.1, "it is enough")])
    chosen = ["algorithm=all_reduce", DIGITS, "hardware.num_workers=2"]
    assert run_in(tmp_path / "run", *chosen)["config"]["budget"]["epochs"] == 0.1
    assert run_in(tmp_path / "run", *chosen, "budget.epochs=0.2", resumes=True)["config"]["budget"]["epochs"] == 0.2


def test_a_run_whose_workers_have_given_way_resumes(tmp_path):
    run_in(tmp_path / "run", "algorithm=pipeline", "budget.steps=1")
    assert run_in(tmp_path / "run", "algorithm=pipeline", "budget.steps=2", resumes=True)["num_workers"] == 2
    assert Record(tmp_path / "run").summary()["progress/update"] == 2


def test_a_run_from_before_defaults_gave_way_is_recognised_and_resumes_at_its_rate(tmp_path, monkeypatch):
    chosen = ["algorithm=diloco", FEW, "hardware.num_workers=2"]
    with monkeypatch.context() as earlier:
        earlier.setattr(Defaults, "is_unwritten", lambda defaults, key: False)
        first = run_in(tmp_path / "run", *chosen, "budget.steps=1")
    assert run_in(tmp_path / "run", *chosen, "budget.steps=1") == first
    resumed = run_in(tmp_path / "run", *chosen, "budget.steps=2", resumes=True)
    assert resumed["config"]["algorithm"] == first["config"]["algorithm"]
    assert resumed["config"]["algorithm"]["learning_rate"] == 4e-3


def test_a_run_is_recognised_whose_default_no_longer_gives_way(tmp_path, monkeypatch):
    chosen = ["algorithm=all_reduce", DIGITS, "hardware.num_workers=2", "budget.steps=1"]
    with monkeypatch.context() as earlier:
        earlier.setattr(AllReduce, "suggest_defaults", lambda *_: [Suggestion("algorithm.batch_size", 32, "it did")])
        first = run_in(tmp_path / "run", *chosen)
    assert first["config"]["algorithm"]["batch_size"] == 32
    assert run_in(tmp_path / "run", *chosen) == first


def test_hints_name_only_options_and_settings_that_exist():
    for file in (CONF / "problem").glob("*.yaml"):
        hints = plain(file).get("training_hints") or {}
        assert (hints.get("measured_on") or {}).keys() <= with_parts(file, "problem").keys()
        for option, values in (hints.get("algorithms") or {}).items():
            assert values.keys() <= with_parts(CONF / "algorithm" / f"{option}.yaml", "algorithm").keys()
