"""Dependencies point one way, and folders show it: the commands are the roof, and `harness/core` is the floor."""

import ast
import functools
import re
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FLOOR = ("environment", "state", "inspection", "kernels", "data_files", "problems", "sampling", "core")
BETWEEN = ("terminal", "records", "settings", "calibration", "tuning", "runner", "compare")
ROOF = ("commands", "api")
HARNESS = (*FLOOR, *BETWEEN, *ROOF)  # each folder imports only from those before it
CORE = (
    "measuring",
    "declarations",
    "contract",
    "serialization",
    "checkpoints",
    "user_logs",
    "evaluation",
    "program",
    "worker",
)
SIMULATOR = (  # each part of hardware/simulated imports only from those before it
    *("engine", "torch_tools", "watchdog", "network", "costs", "communication", "devices", "shared_memory"),
    *("torch_backend", "execution", "prediction", "timed_as", "tapes", "machine.py"),
)
REAL = ("cores", "timing", "transport", "backend", "control", "workers", "world")  # the folders of hardware/real
OPTIONAL = (
    "hardware.simulated.prediction",
    "hardware.simulated.timed_as",
    "hardware.simulated.tapes",
    "hardware.launcher",
)
ABOVE_FLOOR = (*(f"harness.{folder}" for folder in (*BETWEEN, *ROOF)), "experiments", "tests")
FORBIDDEN = {  # package -> what of this project it may not import
    "algorithms": (*ABOVE_FLOOR, "hardware"),
    "hardware": (*ABOVE_FLOOR, "algorithms"),
    "hardware/real": ("hardware.simulated", "hardware.launcher"),
    "hardware/simulated": ("hardware.launcher",),
    **{f"harness/{folder}": ("hardware", "algorithms") for folder in FLOOR},
    "harness": ("experiments", "tests"),
    "twinclock_imports": ("algorithms", "hardware", "harness", "experiments"),
}
FOR_TYPES = {"harness/core/program/program.py": ["algorithms.base.Algorithm"]}  # what only type checkers import upwards
ASK_FOR_FAKE_TENSORS = (
    "harness/core/program/program.py",  # a prediction needs no warm-up and no loaders
    "harness/core/worker/__init__.py",  # it chooses the worker's parts
    "harness/runner/building/measured_step.py",  # it times a step with or without values
    "harness/runner/checks/algorithm.py",  # it suggests only problems that the hardware can run
    "harness/runner/kinds.py",
    "harness/runner/program/making.py",
    "harness/runner/program/stream_division.py",  # a prediction reads no stream
    "harness/runner/twin/measuring.py",  # a prediction times no step on real cores
)
ON_THE_CLOCK = (
    *("algorithms", "harness/core", "harness/kernels", "harness/problems", "harness/sampling", "harness/state"),
    *(f"hardware/real/{folder}" for folder in REAL),
)
# The lazy imports in those folders that only checks, advice, the warm-up and the compiling use.
LAZY_OFF_THE_CLOCK = {"check_after_run", "check_layers", "event", "find_common_savings", "warm_up_parts"}
ONLY_IN = {
    "wandb": ("harness/records/tracking/wandb_runs.py", "harness/core/user_logs/wandb_media.py"),
    "wandb_workspaces": "harness/records/tracking/wandb_workspace.py",
    "simpy": "hardware/simulated/",
    "hydra": ("harness/", "run.py"),
}


@functools.cache
def parsed(path):
    return ast.parse(path.read_text())


def bound_name(alias):
    return alias.asname or alias.name.partition(".")[0]


def lazy_names(path):
    """Return the names that a file imports lazily."""
    return {bound_name(alias) for node in parsed(path).body if getattr(node, "is_lazy", False) for alias in node.names}


@functools.cache
def lazy_types(path):
    """Return the lazily imported names that a file has only in annotations, and so does not resolve when it runs."""
    unused = lazy_names(path)
    nodes = [parsed(path)] if unused else []
    for node in nodes:
        if isinstance(node, ast.Name):
            unused.discard(node.id)
        annotations = (getattr(node, "annotation", None), getattr(node, "returns", None))
        nodes += (child for child in ast.iter_child_nodes(node) if child not in annotations)
    return unused


@functools.cache
def imports(path, for_types=True):
    """Return what a file imports, also lazily or inside functions. `for_types` includes what only annotations need."""
    left_out = set() if for_types else lazy_types(path)
    found, nodes = [], [parsed(path)]
    for node in nodes:
        if isinstance(node, ast.Import):
            found += [alias.name for alias in node.names if bound_name(alias) not in left_out]
        elif isinstance(node, ast.ImportFrom) and node.module:
            found += [f"{node.module}.{alias.name}" for alias in node.names if bound_name(alias) not in left_out]
        elif for_types or not (isinstance(node, ast.If) and getattr(node.test, "id", "") == "TYPE_CHECKING"):
            nodes += (each for each in ast.iter_child_nodes(node) if not isinstance(each, ast.expr))
    return found


def sources(package):
    return [ROOT / package] if package.endswith(".py") else sorted((ROOT / package).rglob("*.py"))


def within(module, names):
    return any(module == name or module.startswith(name + ".") for name in names)


@pytest.mark.parametrize("package", FORBIDDEN)
def test_layer_imports_nothing_above_it(package):
    for path in sources(package):
        allowed = FOR_TYPES.get(path.relative_to(ROOT).as_posix(), [])
        assert [module for module in imports(path) if within(module, FORBIDDEN[package])] in ([], allowed), path


def test_folders_of_the_harness_import_only_from_those_below_them():
    assert {path.parent.name for path in ROOT.glob("harness/*/__init__.py")} == set(HARNESS)
    for index, folder in enumerate(HARNESS, 1):
        above = [f"harness.{each}" for each in HARNESS[index:]]
        for path in sources(f"harness/{folder}"):
            assert not [module for module in imports(path) if within(module, above)], path


def test_the_architecture_page_lists_the_folders_of_the_harness_from_the_roof_to_the_floor():
    page = (ROOT / "docs/concepts/architecture.md").read_text()
    assert re.findall(r"^\| `(\w+)/` \|", page, re.MULTILINE) == list(reversed(HARNESS))


def test_folders_of_the_core_import_only_from_those_below_them():
    assert {path.parent.name for path in ROOT.glob("harness/core/*/__init__.py")} == set(CORE)
    for index, folder in enumerate(CORE, 1):
        above = [f"harness.core.{name}" for name in CORE[index:]]
        for path in sources(f"harness/core/{folder}"):
            assert not [module for module in imports(path) if within(module, above)], path


@pytest.mark.parametrize(("package", "layers"), [("simulated", SIMULATOR), ("real", REAL)], ids=["simulated", "real"])
def test_layers_of_the_hardware_import_only_from_those_before_them(package, layers):
    folder = ROOT / "hardware" / package
    assert {path.parent.name for path in folder.glob("*/__init__.py")} <= set(layers)
    assert re.findall(r"^(\w+(?:\.py)?)/?  ", (folder / "__init__.py").read_text(), re.MULTILINE) == list(layers)
    for index, layer in enumerate(layers, 1):
        later = [f"hardware.{package}.{name.removesuffix('.py')}" for name in layers[index:]]
        for path in sources(f"hardware/{package}/{layer}"):
            assert not [module for module in imports(path) if within(module, later)], path


def test_the_steps_of_a_comparison_import_only_from_those_before_them():
    steps = ("reading", "grouping", "ranking", "verdict", "text", "plots", "reports")
    for index, step in enumerate(steps, 1):
        later = [f"harness.compare.{name}" for name in steps[index:]]
        for path in sources(f"harness/compare/{step}"):
            assert not [module for module in imports(path) if within(module, later)], path


def name_layer(path):
    """Return the dotted name of a file's folder. Each file of the runner itself is a layer, as its folders are."""
    if path.parent == ROOT / "harness/records/migrations":  # the readers call these, which read further records
        return "harness.records"
    is_step = path.parent == ROOT / "harness/runner" and path.stem != "__init__"
    return ".".join((path.with_suffix("") if is_step else path.parent).relative_to(ROOT).parts)


def refuse_cycles_of_folders(package):
    """Raise a CycleError if folders import each other. Folders inside folders count, and imports for types too."""
    folders = {name_layer(path) for path in sources(package)}
    graph = {folder: set() for folder in folders}
    for path in sources(package):
        own = name_layer(path)
        for module in imports(path):
            around = [folder for folder in folders if within(module, [folder])]
            graph[own] |= {max(around, key=len, default=own)} - {own}
    TopologicalSorter(graph).prepare()  # its CycleError lists the folders


def test_no_two_folders_of_the_harness_import_each_other():
    refuse_cycles_of_folders("harness")


def test_no_two_folders_of_the_hardware_import_each_other():
    refuse_cycles_of_folders("hardware")


def test_an_ordinary_run_imports_no_optional_part_of_the_hardware():
    """Only their own commands import them, and the functions of `Simulated` that choose the kind of run."""
    commands = ["harness.commands.launch", "harness.commands.plan", "harness.commands.show"]
    chooser = ROOT / "hardware/simulated/machine.py"
    for package in ("algorithms", "hardware", "harness"):
        for path in sources(package):
            name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            if path != chooser and not within(name, [*OPTIONAL, *commands, "harness.commands.sweeps.taped_job"]):
                assert not [module for module in imports(path) if within(module, [*OPTIONAL, *commands])], path
    at_import = [node.module for node in parsed(chooser).body if isinstance(node, ast.ImportFrom) and not node.is_lazy]
    assert not [module for module in at_import if within(module, OPTIONAL)]


def test_no_two_folders_of_the_parts_import_each_other():
    refuse_cycles_of_folders("algorithms/parts")


def test_no_part_imports_an_algorithm():
    allowed = ["algorithms.parts", "algorithms.base", "algorithms.flat"]
    found = [(path.name, module) for path in sources("algorithms/parts") for module in imports(path)]
    assert not [each for each in found if within(each[1], ["algorithms", "twinclock"]) and not within(each[1], allowed)]


@pytest.mark.parametrize("name", ["all_reduce", "local_sgd", "gossip", "hogwild", "parameter_server"])
def test_the_basic_algorithms_import_only_public_names(name):
    internal = ["algorithms", "hardware", "harness", "twinclock_imports"]
    assert not [module for module in imports(ROOT / f"algorithms/{name}.py") if within(module, internal)]


def test_one_module_reads_the_global_configuration_of_hydra():
    readers = [path for path in sources("harness") if "hydra.core.hydra_config.HydraConfig" in imports(path)]
    assert readers == [ROOT / "harness/settings/invocation.py"]


@pytest.mark.parametrize("module", ONLY_IN)
def test_heavy_packages_are_imported_only_where_they_are_allowed(module):
    for package in ("harness", "algorithms", "hardware", "run.py"):
        for path in sources(package):
            if module in {m.split(".")[0] for m in imports(path)}:
                assert path.relative_to(ROOT).as_posix().startswith(ONLY_IN[module]), f"{path} imports {module}"


def test_no_module_imports_itself_through_others():
    paths = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for package in ("harness", "algorithms", "hardware", "experiments")
        for path in sources(package)
    }
    graph = {}
    for module, path in paths.items():
        named = {name if name in paths else name.rpartition(".")[0] for name in imports(path, for_types=False)}
        graph[module] = named & paths.keys() - {module}
    TopologicalSorter(graph).prepare()  # its CycleError lists the modules


def test_the_runner_never_probes_algorithms_or_hardware_with_getattr():
    """What it needs of them is declared in their base classes."""
    for path in sources("harness/runner"):
        probes = re.findall(r'(?:get|has)attr\((?:\w+\.)?(?:algorithm|own|hardware), "\w+"', path.read_text())
        assert not probes, path


def test_few_files_ask_whether_a_run_is_a_prediction():
    """Predictions have their own parts, which `harness/runner/kinds.py` chooses. Add a part there, not a test here."""
    asking = set()
    for path in [*sources("harness/runner"), *sources("harness/core")]:
        if re.search(r"\b(is_fake|sees_values)\b", path.read_text()):
            asking.add(path.relative_to(ROOT).as_posix())
    assert asking == set(ASK_FOR_FAKE_TENSORS)
    assert len(asking) <= 10


def test_no_module_of_the_runner_imports_another_for_types_only():
    """Such an import hides a cycle."""
    assert not [path for path in sources("harness/runner") if "TYPE_CHECKING" in path.read_text() or lazy_types(path)]


def test_no_evaluated_field_has_a_lazy_type():
    """A dataclass or a named tuple evaluates the annotations of its fields, and so would import the type at once."""
    for path in [*sources("algorithms"), *sources("hardware"), *sources("harness"), *sources("experiments")]:
        lazy = set() if "from __future__ import annotations" in path.read_text() else lazy_names(path)
        classes = [node for node in ast.walk(parsed(path)) if isinstance(node, ast.ClassDef)] if lazy else []
        fields = [node for cls in classes for node in cls.body if isinstance(node, ast.AnnAssign)]
        names = {node.id for field in fields for node in ast.walk(field.annotation) if isinstance(node, ast.Name)}
        assert not names & lazy, path


@pytest.mark.parametrize("package", ON_THE_CLOCK)
def test_code_on_the_clock_resolves_no_lazy_import(package):
    """The first use of such a name would add the time of the import to a worker's step."""
    for path in sources(package):
        assert lazy_names(path) - lazy_types(path) <= LAZY_OFF_THE_CLOCK, path
