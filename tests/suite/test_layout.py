"""The files of tests/unit and tests/integration lie where the modules that they test lie, and have their names."""

from pathlib import Path

import pytest
from commands import ROOT

TIERS = ("unit", "integration")
BROAD_FOLDERS = (Path(), Path("hardware"), Path("harness"))  # nearly every test could be named for these


def list_subjects(root: Path, folder: Path) -> list[str]:
    """Return the names that the tests of a source folder may have: those of its modules, and its own."""
    subjects = sorted(module.stem for module in (root / folder).glob("*.py") if module.stem != "__init__")
    if folder not in BROAD_FOLDERS:
        subjects.append(folder.name)
    return subjects


def find_misplaced_tests(root: Path) -> list[str]:
    """Return a sentence for each test file that has the wrong folder or the wrong name."""
    sentences = []
    for tier in TIERS:
        tests = root / "tests" / tier
        for file in sorted(tests.rglob("test_*.py")):
            folder = file.parent.relative_to(tests)
            subjects = list_subjects(root, folder)
            if not (root / folder).is_dir():
                fault = f"the source tree has no folder {folder}/"
            elif not any(f"{file.stem}_".startswith(f"test_{subject}_") for subject in subjects):
                fault = f"its name begins with none of {', '.join(subjects)}"
            else:
                continue
            sentences.append(
                f"{file.relative_to(root)} is misplaced, since {fault}. If it mainly tests FOLDER/MODULE.py, "
                f"move it to tests/{tier}/FOLDER/test_MODULE.py or tests/{tier}/FOLDER/test_MODULE_TOPIC.py."
            )
    return sentences


def make_tree(root: Path, test_file: str) -> None:
    """Write a small source tree with one test file."""
    for name in ("harness/budget.py", "harness/records/index.py", f"tests/{test_file}"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


def test_unit_and_integration_mirror_the_source_tree() -> None:
    assert all((ROOT / "tests" / tier).is_dir() for tier in TIERS)
    sentences = find_misplaced_tests(ROOT)
    assert not sentences, "\n".join(sentences)


@pytest.mark.parametrize(
    "test_file",
    [
        "unit/harness/test_budget.py",
        "integration/harness/records/test_index_after_a_crash.py",
        "unit/harness/records/test_records.py",
    ],
)
def test_a_file_may_be_named_for_a_module_or_for_its_folder(tmp_path: Path, test_file: str) -> None:
    make_tree(tmp_path, test_file)
    assert find_misplaced_tests(tmp_path) == []


@pytest.mark.parametrize(
    ("test_file", "fault"),
    [
        ("integration/records/test_records.py", "no folder records/"),
        ("integration/harness/test_index.py", "none of budget."),
        ("integration/harness/test_harness_index.py", "none of budget."),
        ("unit/harness/records/test_indexes.py", "none of index, records."),
    ],
)
def test_a_wrong_folder_or_name_is_refused_with_the_fix(tmp_path: Path, test_file: str, fault: str) -> None:
    make_tree(tmp_path, test_file)
    (sentence,) = find_misplaced_tests(tmp_path)
    tier = Path(test_file).parts[0]
    assert test_file in sentence
    assert fault in sentence
    assert f"tests/{tier}/FOLDER/test_MODULE.py" in sentence
