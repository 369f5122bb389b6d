"""The build: every YAML composes, builds and names every field of its dataclass."""

import re
from dataclasses import dataclass
from functools import cache

import composed
import pytest
from omegaconf import DictConfig, OmegaConf

from hardware.simulated.network.base import GroupedNetwork
from harness.commands.run import hydra_main
from harness.commands.run.help_page import help_page
from harness.errors import UserError, require
from harness.problems.recipe import Recipe
from harness.settings import composing
from harness.settings.build import build, group_with, instantiate, setting_names, target_class, unknown_key
from harness.settings.folders import CONF
from harness.settings.options import PROBLEM_HINTS, with_parts

GROUPS = ("algorithm", "hardware", "problem", "data", "tracking")
SUBGROUPS = (
    "algorithm/inner",
    "algorithm/optimizer",
    "algorithm/mixing",
    "algorithm/compression",
    "algorithm/combining",
    "algorithm/partition",
    "algorithm/devices",
    "algorithm/availability",
    "faults/availability",
    "hardware/compute",
    "hardware/memory",
    "hardware/protocol",
)
COMPONENTS = [f"{group}/{path.stem}" for group in GROUPS for path in sorted((CONF / group).glob("*.yaml"))]
REQUIRED = {
    "problem/sized": {"parameters": 1e6, "step_s": 0.1, "batch_size": 32},
    "problem/custom": {"model": "my.Model", "dataset": "my.Data", "loss": "my.loss"},
    "problem/huggingface": {"path": "text.txt"},
    "problem/table": {"path": "table.csv", "label": "class"},
}
# The fields that `measured` sets, or that choose among a calibration's constants. Other files need not offer them.
FROM_MEASUREMENTS = {
    "Simulated": {"compute_factor", "transport"},
    "Nccl": {"timings"},
    "NcclOverTcp": {"timings"},
    "Gloo": {"transport"},
}


compose_node = cache(composed.node)  # the tests only read or copy a node


def load(component):
    group = component.split("/")[0]
    context = {"problem": PROBLEM_HINTS, "runs_dir": "runs"}
    return OmegaConf.merge(context, {group: compose_node(component)})[group]


def assert_names_every_field(part, name):
    cls = target_class(part, name)
    named = set(part) | FROM_MEASUREMENTS.get(cls.__name__, set())
    if issubclass(cls, GroupedNetwork):
        named.add("first_server")  # the run sets it
    if name == "faults/availability" and cls.__name__ == "Trace":
        named.add("names_users")  # a trace of workers has ranks
    if cls.__name__ == "WandB":
        named.add("is_project_typed")  # the run sets it
    rare = {"recipe", "training_hints", "pooled_buffers"}  # few problems have these
    if issubclass(cls, Recipe):
        rare = {"optimizer_settings", "warmup_epochs", "largest_batch"}
        rare |= {"batch_size", "tuned_rates", "stale_share", "highest_local_rate", "untuned_epochs_factor"}  # measured
    assert named - {"_target_", *rare} == set(setting_names(cls)) - rare, name


def nodes(node, name):
    yield name, node
    for key, child in node.items():
        if isinstance(child, DictConfig) and "_target_" in child:
            yield from nodes(child, f"{name}.{key}")


@pytest.mark.parametrize("told", [["--config-dir", "{}"], ["--config-dir={}"], ["hydra.searchpath=['file://{}']"]])
def test_hints_about_unknown_keys_know_the_users_own_options(told, tmp_path, monkeypatch):
    (tmp_path / "algorithm/flavour").mkdir(parents=True)
    (tmp_path / "algorithm/mine.yaml").write_text("_target_: mine.Mine\nwarmth: 1\n")
    (tmp_path / "algorithm/flavour/sour.yaml").write_text("_target_: mine.Sour\n")
    assert "algorithm=mine" not in unknown_key("algorithm.warmth", "warmth", ["batch_size"])
    monkeypatch.setattr("sys.argv", ["run.py", *(each.format(tmp_path) for each in told)])
    hint = "it belongs to algorithm=mine; here, use one of batch_size"
    assert unknown_key("algorithm.warmth", "warmth", ["batch_size"]) == f"algorithm.warmth is not a setting: {hint}"
    assert group_with("algorithm", "schedule", "sour") == "flavour"
    assert group_with("algorithm", "schedule", "cosine") == "schedule"


@pytest.mark.parametrize("component", COMPONENTS)
def test_yaml_builds_and_names_every_field(component):
    node = load(component)
    node.merge_with(REQUIRED.get(component, {}))
    build(node, component.split("/")[0])
    for name, part in nodes(node, component):
        assert_names_every_field(part, name)


def flat(node, prefix=""):
    for key, value in node.items():
        if isinstance(value, dict) and value:
            yield from flat(value, f"{prefix}{key}.")
        elif key != "_target_":
            yield f"{prefix}{key}", value


@pytest.mark.parametrize("component", COMPONENTS)
def test_help_lists_every_setting_with_the_value_that_hydra_composes(component):
    group, _, option = component.partition("/")
    shown = re.findall(r"^  ([\w.]+)=(.*?)(?:  .*)?$", help_page([f"{group}={option}", "--help"]), re.MULTILINE)
    values = OmegaConf.create("\n".join(f"{key}: {value}" for key, value in shown))
    node = OmegaConf.to_container(compose_node(component))
    assert dict(flat(OmegaConf.to_container(values))) == dict(flat(node, f"{group}."))


@pytest.mark.parametrize("subgroup", SUBGROUPS)
def test_yaml_of_a_part_builds_and_names_every_field(subgroup):
    composed.config()  # files that others extend are found by Hydra's configuration
    for option in composed.options(subgroup):
        part = with_parts(CONF / subgroup / f"{option}.yaml", subgroup)
        build(part, subgroup.replace("/", "."))
        if not part._target_.startswith("torch."):  # its settings are some of the arguments of torch's class
            assert_names_every_field(part, subgroup)


def test_every_yaml_begins_with_a_description_for_the_help_page():
    for path in CONF.rglob("*.yaml"):
        lines = [line for line in path.read_text().splitlines() if "@package" not in line]
        assert lines[0].startswith("# ") and len(lines[0]) > 10, path


# of a mapping that is empty by default
EXAMPLE = re.compile(r"^(?P<indent> *)(?P<name>\w+): .*#[^{]*(?P<example>\{.*\})")
EXAMPLES = [
    (path.stem, f"hardware.{'network.' * bool(found['indent'])}{found['name']}={found['example']}")
    for path in sorted((CONF / "hardware").glob("sim_*.yaml"))
    for found in filter(None, map(EXAMPLE.match, path.read_text().splitlines()))
]


def test_every_simulated_hardware_has_its_five_examples():
    assert len(EXAMPLES) == 5 * len({hardware for hardware, _ in EXAMPLES}) == 5 * 21


@pytest.mark.parametrize("hardware", dict(EXAMPLES))
def test_the_examples_in_comments_can_be_typed_together(hardware):
    overrides = [override for name, override in EXAMPLES if name == hardware]
    build(composed.config(f"hardware={hardware}", *overrides).hardware, "hardware").check()


def test_links_between_switches_can_be_named_on_the_command_line():
    options = ["experiment=smallest", "algorithm=all_reduce", "hardware=sim_edges", "hardware.num_workers=4"]
    options += ["problem.samples=1000", "problem.features=10", "budget.steps=2"]
    assert composed.execution(*options, "hardware.network.background={left-right: 1.2e8}").failure is None
    with pytest.raises(UserError, match=r"^hardware\.network\.changes .*left-right.*got left-wrong"):
        composed.execution(*options, "hardware.network.changes={left-wrong: {0.0: 0.5}}")


@dataclass(frozen=True)
class Inner:
    depth: int


@dataclass(frozen=True)
class Outer:
    width: float
    inner: Inner
    limit: int | None


def outer(**changes):
    inner = {"_target_": f"{__name__}.Inner", "depth": 3}
    return OmegaConf.create({"_target_": f"{__name__}.Outer", "width": 1.0, "inner": inner, "limit": None} | changes)


def test_nested_components_are_built():
    assert build(outer(), "outer") == Outer(1.0, Inner(3), None)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"widht": 2.0}, "outer.widht is not a setting: did you mean width?"),
        ({"width": "wide"}, "outer.width must be a number, got 'wide'"),
        ({"width": float("inf")}, "outer.width must be finite, got inf"),
        ({"width": "???"}, "outer.width is missing: give it a value"),
        (
            {"inner": {"_target_": f"{__name__}.Inner", "depth": "x"}},
            "outer.inner.depth must be a whole number, got 'x'",
        ),
        ({"inner": {"_target_": f"{__name__}.Inner", "deep": 1}}, "outer.inner.deep is not a setting"),
        ({"inner": {"_target_": f"{__name__}.Inner"}}, "outer.inner.depth is missing"),
        ({"limit": "x"}, "outer.limit must be a whole number, got 'x'"),
    ],
)
def test_an_invalid_value_is_refused_with_its_fields_name(changes, message):
    with pytest.raises(UserError) as error:
        build(outer(**changes), "outer")
    assert str(error.value).startswith(message)


def test_an_integer_is_accepted_as_a_time_and_a_wrong_value_is_named():
    @dataclass(frozen=True)
    class Slowed:
        slowdowns: dict[int, dict[float, float]]

    assert instantiate(Slowed, {"slowdowns": {3: {5: 2}}}, "hardware").slowdowns == {3: {5.0: 2.0}}
    with pytest.raises(UserError, match=r"hardware\.slowdowns\.3\.5\.0.*'x'"):
        instantiate(Slowed, {"slowdowns": {3: {5: "x"}}}, "hardware")


@pytest.mark.parametrize(
    ("override", "said"),
    [
        (
            "data.num_servers=2",
            r"^data\.num_servers .*data=streamed.* order$",
        ),
        (
            "algorithm.space.weight_decay=0.1",
            r"^algorithm\.space\.weight_decay is not among .*: write \+algorithm\.space",
        ),
    ],
)
def test_errors_show_how_to_set_keys_of_other_options_and_mappings(override, said):
    with pytest.raises(hydra_main.MISTAKES) as mistake:
        composing.composed(["algorithm=hyperparameter_search", override])
    assert re.search(said, hydra_main.sentence(mistake.value))


def test_errors_show_lists_and_null_in_yaml_syntax():
    with pytest.raises(UserError, match=r"^algorithm\.sizes_bytes.*1024$"):
        build(composing.composed(["algorithm=primitives", "algorithm.sizes_bytes=1024"]).algorithm, "algorithm")
    with pytest.raises(UserError, match=r"^a must be set, got null$"):
        require(False, "a", "must be set", None)
