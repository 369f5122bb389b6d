"""Options of a user's own whose YAML cannot be read: one sentence with file, line and fix."""

import re
import sys

import pytest

from harness.settings.composing import composed, quoted
from harness.settings.mistakes import MISTAKES, sentence

GOOD = "# mine\ndefaults:\n  - sim_cpu\n  - _self_\nnum_workers: 1\n"
BAD = {
    "a tab": (GOOD + "\tseed: 3\n", "line 6 is indented with a tab: use spaces"),
    "a key twice": (GOOD + "num_workers: 2\n", "line 6 has num_workers a second time: keep one of them"),
    "no colon": (GOOD + "strict\n", r"line \d+ is not YAML \(.*\): write `key: value`"),
    "an open bracket": (GOOD + "list: [1, 2\n", r"line \d+ is not YAML \(.*\): write `key: value`"),
    "Latin-1": (GOOD.replace("mine", "für die\n# Prüfung").encode("latin-1"), "line 1 is not UTF-8: save the file as"),
    "a no-break space": (GOOD.replace("- sim", "- compute:\xa0sim"), "line 3 has a no-break space"),
    "UTF-16": (GOOD.encode("utf-16"), "line 1 is not UTF-8: save the file as"),
    "UTF-16 without a mark": (GOOD.encode("utf-16-le"), r"is not YAML \(.*\)"),
}


@pytest.fixture
def mine(tmp_path, monkeypatch):
    """The folder of a user's own hardware, as --config-dir names it."""
    monkeypatch.setattr(sys, "argv", ["run.py", "--config-dir", str(tmp_path)])
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "hardware").mkdir()
    return tmp_path / "hardware"


def said(mine):
    with pytest.raises(MISTAKES) as error:
        composed(["hardware=mine"], mine.parent)
    return sentence(error.value)


@pytest.mark.parametrize(("content", "words"), BAD.values(), ids=BAD)
def test_an_unreadable_yaml_file_is_named_in_the_error(mine, content, words):
    (mine / "mine.yaml").write_bytes(content if isinstance(content, bytes) else content.encode())
    told = said(mine)
    assert told.startswith(f"{mine / 'mine.yaml'} ") and "\n" not in told
    assert re.search(words, told), told


@pytest.mark.parametrize("name", ["mine.yml", "mine.YAML"])
def test_a_wrong_file_suffix_is_named(mine, name):
    (mine / name).write_text(GOOD)
    assert said(mine) == f"{mine / name} must be called mine.yaml"


@pytest.mark.slow(except_for=["\\n-utf-8-sig", "\\r-utf-8"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_byte_order_marks_and_line_ends_do_not_matter(mine, encoding, end):
    (mine / "mine.yaml").write_bytes(GOOD.replace("\n", end).encode(encoding))
    assert composed(["hardware=mine"], mine.parent).hardware.num_workers == 1


@pytest.mark.parametrize(
    "name", ["données.txt", "a b.txt", "copy (2).txt", "l'été.txt", "a#b&c;d!.txt", "数据/x", "http://a/b?c=d&e=f"]
)
def test_names_of_files_need_no_quotes(name):
    assert composed([f"problem.path={name}"]).problem.path == name


@pytest.mark.parametrize(
    "value", ["++a.b={c: 1, d: f(2)}", "a.b=[c d,e]", r"a.b=c\(1\)", "a.b='é',è", "a.b=1,2", "--é=è"]
)
def test_valid_hydra_syntax_is_left_unchanged(value):
    assert quoted(value) == value


def test_tilde_expands_to_the_home_folder(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    assert composed(["problem.path=~/x.txt", "runs_dir=~/runs"]).problem.path == "/home/ada/x.txt"
    assert quoted("runs_dir=~/runs") == "runs_dir='/home/ada/runs'"
