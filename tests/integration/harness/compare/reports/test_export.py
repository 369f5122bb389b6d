"""Figures as files for papers."""

import signal
import struct
import subprocess
import sys
import time
from xml.etree import ElementTree

import psutil
import pytest
from studies import write_study

from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import PlotAxis
from harness.compare.reading.runs import read_runs
from harness.compare.reports.export import save, write_figures
from harness.errors import UserError


def figure():
    hidden = Line([1, 2], [2, 1], "another", shown=False)
    return lines([Line([1, 2], [1, 2], "a line"), hidden], PlotAxis("x"), PlotAxis("y"), "A < B")


def test_one_browser_exports_both_bitmap_and_vector_figures(browser, tmp_path):
    paths = [tmp_path / "figure.svg", tmp_path / "figure.png", tmp_path / "figure.pdf"]
    save(dict.fromkeys(paths, figure()))
    words = "".join(ElementTree.parse(paths[0]).getroot().itertext())
    assert "A < B" in words and "a line" in words and "another" not in words
    width, _ = struct.unpack(">II", paths[1].read_bytes()[16:24])  # of a PNG
    assert width == 3 * 460
    assert paths[2].read_bytes().startswith(b"%PDF")


@pytest.mark.slow
def test_ctrl_c_keeps_the_finished_figures_and_leaves_no_browser(browser, tmp_path):
    runs = write_study(tmp_path / "runs", ("all_reduce",), seeds=(0,), rows=3)
    folder = tmp_path / "figures"
    words = [sys.executable, "-m", "harness.commands.compare", runs, "--figures", folder]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            while process.poll() is None and not list(folder.glob("*-overview.png")):
                time.sleep(0.05)
            descendants = psutil.Process(process.pid).children(recursive=True)
            process.send_signal(signal.SIGINT)
            printed, errors = process.communicate(timeout=60)
        finally:
            process.kill()
    assert (process.returncode, errors) == (130, "interrupted\n")
    assert "figures: " in printed and " files, ended in " in printed
    _, alive = psutil.wait_procs(descendants, timeout=10)
    assert descendants and all(child.status() == psutil.STATUS_ZOMBIE for child in alive)
    assert (folder / "logistic_regression-overview.pdf").read_bytes().startswith(b"%PDF")
    assert (folder / "captions.txt").exists() and not list(folder.glob(".*"))


def test_a_missing_export_dependency_is_reported_with_its_install_command(monkeypatch, tmp_path):
    monkeypatch.setenv("BROWSER_PATH", "/no/browser")
    with pytest.raises(UserError, match=r"install.*/no/browser"):
        save({tmp_path / "figure.svg": figure()})
    monkeypatch.setitem(sys.modules, "kaleido", None)
    with pytest.raises(UserError, match="pip install"):
        save({tmp_path / "figure.svg": figure()})
    assert not list(tmp_path.iterdir())


def test_every_figure_has_a_file_of_its_own(monkeypatch, tmp_path):
    asked = {}
    monkeypatch.setattr("harness.compare.reports.export.save", asked.update)
    runs, _ = read_runs([write_study(tmp_path / "runs", ("all_reduce",), seeds=(0,), rows=3)])
    write_figures(runs, tmp_path / "new" / "figures")
    assert len(asked) > 20 and {path.suffix for path in asked} == {".pdf", ".svg", ".png"}
    assert "because nothing was sent: all_reduce, 1 worker" in (tmp_path / "new/figures/captions.txt").read_text()
