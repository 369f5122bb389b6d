"""An option that is extended under another name gets the values of the option itself."""

import pytest
from omegaconf import OmegaConf

from harness.errors import UserError
from harness.runner.baselines.setups import make_baseline
from harness.runner.build import build_setup
from harness.runner.identity import describe_run
from harness.settings.composing import composed
from harness.settings.folders import CONF, GROUPS
from harness.settings.invocation import restored

FEW_ROWS = ["problem.synthetic_samples=2000"]
SIGNALS = ["problem=mnist1d", "problem.samples=200", "problem.test_samples=10", "problem.channels=4"]
# For each group, commands in which the defaults of its options give way.
COMMANDS = {
    "algorithm": [["hardware=sim_ethernet"], ["hardware=sim_numa2", *SIGNALS]],
    "algorithm/compression": [["algorithm=fedbuff", "hardware=sim_ethernet", *FEW_ROWS]],
    "algorithm/mixing": [["algorithm=gossip", "hardware=sim_ethernet", *SIGNALS]],
    "algorithm/optimizer": [["algorithm=hyperparameter_search", "hardware=sim_ethernet", *FEW_ROWS]],
    "algorithm/inner": [["algorithm=local_sgd", "hardware=sim_ethernet", *SIGNALS]],
    "algorithm/schedule": [["algorithm=all_reduce", "hardware=sim_ethernet", *FEW_ROWS]],
    "algorithm/pipeline_schedule": [["algorithm=pipeline", "hardware=sim_ethernet", *SIGNALS]],
    "hardware": [["algorithm=parameter_server", "problem=digits_mlp"]],
    "problem": [
        ["algorithm=all_reduce", "algorithm/optimizer=adam", "hardware=sim_ethernet"],
        ["algorithm=parameter_server", "hardware=sim_ethernet"],
    ],
    "experiment": [["algorithm=gossip", "hardware=sim_ethernet"]],
}
USUAL = [["algorithm=federated", "hardware=sim_ethernet", *FEW_ROWS]]
CALIBRATED = ("sim_here", "here")  # these measure the machine
QUICK = ["algorithm=hogwild", "algorithm=pipeline", "algorithm/compression=top_k"]
QUICK += ["hardware=sim_edges", "hardware=netns4", "problem=logistic_regression", "experiment=scaling"]


def list_choices():
    choices = []
    for group in GROUPS:
        if group in COMMANDS or group.startswith("algorithm/") or group == "data":
            names = sorted(file.stem for file in (CONF / group).glob("*.yaml"))
            choices += [f"{group}={name}" for name in names if name not in CALIBRATED]
    return choices


def find_values(overrides, folder):
    """Return what a run records, with its notes and its baseline, or the kind of its refusal."""
    with restored():
        config = composed(overrides, folder, as_hydra=True)
        try:
            setup = build_setup(config)
        except UserError as error:
            return error.field
        groups = ("algorithm", "hardware", "problem", "data", "budget", "target")
        values = {group: OmegaConf.to_container(config[group], resolve=True) for group in groups}
        return values, dict(setup.suited), dict(setup.baseline_settings), setup.budget_recipe


@pytest.mark.slow(except_for=QUICK)
@pytest.mark.parametrize("choice", list_choices())
def test_an_option_under_another_name_gets_the_same_values(choice, tmp_path):
    group, name = choice.split("=")
    (tmp_path / group).mkdir(parents=True)
    header = "# @package _global_\n" if group == "experiment" else ""
    (tmp_path / group / "mine.yaml").write_text(f"{header}defaults: [{name}, _self_]\n")
    for command in COMMANDS.get(group, USUAL):
        assert find_values([*command, f"{group}=mine"], tmp_path) == find_values([*command, choice], tmp_path)


def test_a_value_that_the_extending_file_states_stays(tmp_path):
    (tmp_path / "algorithm").mkdir()
    (tmp_path / "algorithm/middle.yaml").write_text("defaults: [hogwild, _self_]\nlearning_rate: 0.5\n")
    (tmp_path / "algorithm/mine.yaml").write_text("defaults: [middle, _self_]\n")
    with restored():
        setup = build_setup(composed(["algorithm=mine", "hardware=sim_numa2", *SIGNALS], tmp_path, as_hydra=True))
        assert (setup.algorithm.batch_size, setup.algorithm.learning_rate) == (96, 0.5)
        assert make_baseline(setup).algorithm.learning_rate == 0.055


def test_hints_do_not_tell_runs_of_one_problem_apart():
    identities = []
    for hints in ([], ["problem.training_hints=null"]):
        with restored():
            config = composed(["algorithm=sgd", "hardware=sim_cpu", *FEW_ROWS, *hints], as_hydra=True)
            info = describe_run(build_setup(config), OmegaConf.to_container(config), None)
            identities.append((info.problem_id, info.pair_id, info.config["problem"], info.defaults))
    assert identities[0] == identities[1]
