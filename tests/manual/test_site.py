"""What docs/site generates: the catalogues, a page for every option, and the nested public members."""

import html
import re
import shlex
import subprocess
import sys
from fnmatch import fnmatch
from importlib import import_module
from pathlib import Path
from urllib.parse import unquote

import pytest
from composed import config, setup

from harness.settings.folders import GROUPS

ROOT = Path(__file__).parents[2]
OPTIONS = [
    f"{group}={path.stem}"
    for group in ("algorithm", "hardware", "problem")
    for path in sorted((ROOT / "conf" / group).glob("*.yaml"))
]
USES_VARIABLES = ("os.environ", "getenv(", "environment.get(", 'environment["')
DIRECT_USE = re.compile(r'(?:(?:environ|environment)(?:\[|\.\w+\()|getenv\()"([A-Z]\w+)"|"([A-Z]\w+)" in os\.environ')
NO_VARIABLES = {"", "AF_UNIX", "SC_CLK_TCK", "BOOT_FAIL", "NODE_FAIL", "OUT_OF_MEMORY"}
# Twinclock passes these between its own processes, so users do not set them.
INTERNAL_VARIABLES = {
    "TWINCLOCK_BOUND_BY",
    "TWINCLOCK_CALIBRATION_COPY",
    "TWINCLOCK_CALIBRATION_UPDATED",
    "TWINCLOCK_FORK_SERVER_FOLDER",
    "TWINCLOCK_LOG",
    "TWINCLOCK_OWN_STEPS",
    "TWINCLOCK_READS",
    "TWINCLOCK_SECRET_",
    "TWINCLOCK_SECRET_1A2B3C4D",  # an example of the name of a hidden setting
    "TWINCLOCK_SIMULATED_GPUS",
    "TWINCLOCK_TAPES",
    "TWINCLOCK_WORLD",
}
# These patterns match variables of other programs, whose values are no settings of Twinclock.
FOREIGN_VARIABLES = """
    ATEN_CPU_CAPABILITY BLIS_NUM_THREADS COLUMNS COMP_LINE CUDA_LAUNCH_BLOCKING GOTO_NUM_THREADS GROUP_RANK
    GROUP_WORLD_SIZE HF_DEACTIVATE_ASYNC_LOAD JPY_PARENT_PID KMP_* MKL_* NCCL_* NODE_RANK NUMBA_DISABLE_JIT
    NVIDIA_TF32_OVERRIDE ONEDNN_MAX_CPU_ISA OPENBLAS_DEFAULT_NUM_THREADS
    PYTHONIOENCODING PYTHONPATH PYTHONSAFEPATH PYTORCH_* ROLE_* TORCH_* TORCHELASTIC_MAX_RESTARTS
    TORCHINDUCTOR_CACHE_DIR WANDB_ERROR_REPORTING WANDB_SERVICE WANDB_SILENT
"""


@pytest.fixture
def site_module(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "docs/site")
    return import_module


def read_text(markup):
    return html.unescape(re.sub("<[^>]+>", "", markup))


def find_variables():
    """Return the variables that the source names. In a file that uses any, every string like "A_B" counts as one."""
    names = set()
    for path in (ROOT / "conf").rglob("*.yaml"):
        names.update(re.findall(r"oc\.env:(\w+)", path.read_text()))
    for package in ("algorithms", "hardware", "harness", "hydra_plugins", "twinclock_imports"):
        for path in (ROOT / package).rglob("*.py"):
            source = path.read_text()
            names.update(re.findall(r"TWINCLOCK_\w+", source))
            if any(use in source for use in USES_VARIABLES):
                names.update(re.findall(r'"([A-Z]+(?:_[A-Z\d]+)+)"', source), *DIRECT_USE.findall(source))
    return names - NO_VARIABLES


def test_the_committed_catalogues_are_current(site_module):
    catalogues = site_module("catalogues")
    for page in catalogues.PAGES:
        assert page.read_text() == catalogues.update_text(page), "run `python docs/site/catalogues.py`"


def test_every_option_has_one_row_in_the_catalogues(site_module):
    listed = []
    for page in site_module("catalogues").PAGES:
        listed += re.findall(r"^\| \[`\w+`\]\(\.\./\.\./(\S+)\) \| \S", page.read_text(), re.M)
    files = [path for group in GROUPS for path in ROOT.glob(f"conf/{group}/*.yaml")]
    listed += [f"conf/{option}.yaml" for option in site_module("catalogues").UNLISTED]
    assert sorted(ROOT / name for name in listed) == sorted(files)


def test_a_description_is_not_read_as_markdown(site_module):
    escaped = site_module("catalogues").escape_text("|w_i| * <b> _a_ `_target_`")
    assert escaped == r"\|w_i\| \* \<b> \_a\_ `_target_`"


def test_the_page_of_environment_variables_has_all_that_users_may_set():
    listed = []
    for names in re.findall(r"^\| `(.+?)` \|", (ROOT / "docs/reference/environment.md").read_text(), re.M):
        listed += names.split("`, `")
    listed += [*INTERNAL_VARIABLES, *FOREIGN_VARIABLES.split()]
    used = find_variables()
    assert {"TWINCLOCK_DATA", "NUMBA_CACHE_DIR", "SLURM_PROCID", "WANDB_TAGS", "CXX"} <= used
    assert [name for name in sorted(used) if not any(fnmatch(name, pattern) for pattern in listed)] == []
    assert {name for name in listed if name.startswith("TWINCLOCK_")} <= used


def test_a_page_has_the_update_rule_a_command_and_anchored_settings(site_module):
    page = site_module("option_pages").write_page("conf/algorithm/elastic_averaging")
    assert re.search(r"```text\nworker i: .* c <- c \+ alpha \(x - c\)\n {11}x_i <- ", page)
    assert "twinclock run algorithm=elastic_averaging " in page and 'id="algorithm.period"' in page
    assert 'href="optimizer/sgd.html"' in page and "weight_decay" not in page and "Args:" not in page


def test_the_page_of_an_extension_begins_with_what_it_changes(site_module):
    changed, inherited = site_module("option_pages").write_page("conf/hardware/sim_scaling").split("<details>")
    assert 'href="sim_ethernet.html"' in changed and 'id="hardware.protocol.algorithms"' in changed
    assert 'id="hardware.stragglers"' in inherited and 'id="hardware.stragglers"' not in changed


def test_plain_text_stays_as_it_is(site_module):
    text = "w_i <- w_i * a_j * <b> & [x](y)"
    assert read_text(site_module("markup").prose(text, "conf/algorithm/sgd")) == text


def test_special_commands_belong_to_options(site_module):
    for group, examples in site_module("example_commands").SPECIAL.items():
        assert {f"{group}={name}" for name in " ".join(examples).split()} <= set(OPTIONS)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("option", OPTIONS)
def test_the_command_of_a_page_passes_the_checks_of_a_run(option, site_module):
    """A command that needs files, devices or a launcher is only composed."""
    examples = site_module("example_commands")
    group, name = option.split("=")
    words = shlex.split(examples.write_command(group, name).partition("twinclock run")[2])
    overrides = [word for word in words if "=" in word]
    if examples.find_example(group, name).needs:
        config(*overrides)
    else:
        setup(*overrides)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The text of each page of the built site, by its path."""
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning", "--conf-dir", "docs/site", ".", folder]
    subprocess.run(command, cwd=ROOT, check=True)
    return {path.relative_to(folder).as_posix(): path.read_text() for path in folder.rglob("*.html")}


@pytest.mark.slow
def test_the_built_site_shows_the_product(site):
    assert [option for option in OPTIONS if f"conf/{option.replace('=', '/')}.html" not in site] == []
    assert "c <- c + alpha (x - c)" in read_text(site["conf/algorithm/elastic_averaging.html"])
    nested = re.findall(r"^\w+\.\w+\.\w+", (ROOT / "tests/compatibility/public_api.txt").read_text(), re.M)
    assert [name for name in nested if f'id="twinclock.{name}"' not in site["docs/reference/python.html"]] == []
    filed = re.search(r">Not reproduced at this scale</a>.*?</ul>", site["README.html"], re.S)[0]
    assert re.findall(r"experiments/(\w+)/README", filed) == ["buffered_federated"]


@pytest.mark.slow
def test_links_of_the_built_site_lead_to_a_page_and_an_anchor(site):
    """Sphinx does not check the links in generated HTML."""
    broken = []
    for name, text in site.items():
        article = text.partition("<article")[2].partition("</article>")[0]
        for file, anchor in re.findall(r'href="([\w./]+\.html)(?:#([^"]+))?"', article):
            target = (ROOT / name).parent.joinpath(file).resolve().relative_to(ROOT.resolve()).as_posix()
            if target not in site or (anchor and f'id="{unquote(anchor)}"' not in site[target]):
                broken.append(f"{name}: {file}#{anchor}")
    assert broken == []
