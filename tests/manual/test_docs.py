"""The documentation names only what is there, and its doctests pass."""

import doctest
import importlib
import linecache
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "tests/README.md", *sorted((ROOT / "docs").rglob("*.md"))]
MODULES = [
    path.relative_to(ROOT).with_suffix("").as_posix().replace("/", ".")
    for package in ("harness", "algorithms", "hardware")
    for path in sorted((ROOT / package).rglob("*.py"))
    if ">>>" in path.read_text()
]


def prose(page):
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.S | re.M)


def anchors(page):
    """Return the anchors of a page's headings, as git hosts write them."""
    headings = re.findall(r"^#+ (.+)", prose(page), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_lead_to_a_file_and_a_heading():
    broken = []
    for page in [*PAGES, ROOT / "CHANGELOG.md", *(ROOT / "experiments").rglob("README.md")]:
        for file, anchor in re.findall(r"\]\(([^)#:\s]*)(?:#([^)\s]+))?\)", prose(page)):
            target = page.parent / file if file else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {file}#{anchor}")
    assert broken == []


def test_the_index_has_a_row_for_every_page():
    listed = re.findall(r"^\| \[.+?\]\((\w.+?\.md)\)", (ROOT / "docs/index.md").read_text(), re.M)
    pages = [page.relative_to(ROOT / "docs").as_posix() for page in (ROOT / "docs").rglob("*.md")]
    assert sorted([*listed, "index.md"]) == sorted(pages)


def test_pages_that_code_and_settings_name_exist():
    folders = ("algorithms", "conf", "docs", "experiments", "hardware", "harness")
    files = [*ROOT.glob("*.*"), *(file for folder in folders for file in (ROOT / folder).rglob("*.*"))]
    texts = {file: file.read_text() for file in files if file.suffix in (".py", ".yaml", ".md", ".ipynb", ".sbatch")}
    named = {(file, name) for file, text in texts.items() for name in re.findall(r"\bdocs/[\w/]+\.\w+", text)}
    assert named and [(file, name) for file, name in named if not (ROOT / name).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_named_files_exist(page):
    for name in re.findall(
        r"`((?:harness|hardware|algorithms|tests|conf|experiments)/[\w/.]+\.(?:py|yaml))`", page.read_text()
    ):
        assert (ROOT / name).exists(), name


def test_the_path_of_a_gradient_names_functions_of_its_files():
    steps = re.findall(r"^\| \w+ \| `(\S+\.py)` \| `(\w+)` \|", (ROOT / "CONTRIBUTING.md").read_text(), re.M)
    assert len(steps) > 20
    for file, function in steps:
        assert f"def {function}(" in (ROOT / file).read_text(), (file, function)


@pytest.mark.parametrize("module", MODULES)
def test_doctests(module):
    linecache.clearcache()  # otherwise every doctest checks the files of all earlier tracebacks for changes
    failures, tried = doctest.testmod(importlib.import_module(module))
    assert tried > 0 and failures == 0
