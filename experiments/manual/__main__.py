"""Run the examples of the manual again: python -m experiments.manual [real] [virtual] [plan] [PAGE ...].

It rewrites their output in the pages, and draws the pictures that are figures of the commands' own reports, or of
lectures. A page is named like `servers.md`. Kinds alone choose all pages, and pages alone choose all kinds.
Real examples need idle cores, and calibrate the machine if that has not been done.
"""

import base64
import gzip
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import plotly.graph_objects as go

import twinclock
from experiments.manual.examples import Example, examples, write_files
from experiments.pictures import save
from harness.compare.plots.panels import join_in_two_columns
from harness.compare.plots.style import titled
from harness.errors import UserError, require
from harness.terminal.console import status_of

ROOT = Path(__file__).parents[2]
GUIDES = sorted(ROOT.glob("docs/guides/*.md"))
OTHER_PAGES = ("docs/tutorial.md", "docs/concepts/two_clocks.md", "docs/reference/measurements.md", "README.md")
PAGES = (*(ROOT / name for name in OTHER_PAGES), *GUIDES)
KINDS = ("real", "virtual", "plan")
HEADINGS = {  # by the name of a picture: how the heading of its figure begins in a report
    "speedup_over_period": "Speedup over period",
    "speedup_over_bandwidth": "Speedup over bandwidth",
    "efficiency_plane": "Where a speedup comes from",
    "real_and_simulated": "Loss over run time",
    "time_shares": "Where the time goes",
    "client_drift": "Loss over epochs",
}
BESIDE_SPEEDUP = {  # by the name of a picture with two panels: the figure that stands beside the speedup
    "both_clocks": "statistical_efficiency_over_workers",
    "scaling": "throughput_over_workers",
}
FIRST_PICTURE = "docs/pictures/both_clocks.svg"  # at the top of the README, and not below the example that draws it
REPORT_PICTURE = "docs/pictures/report.png"
PICTURES = (*BESIDE_SPEEDUP, *HEADINGS)  # the manual's other pictures come from experiments, or are drawings


def output_of(example: Example, folder: Path) -> str:
    """Run an example in a folder, and return what its last command prints.

    Raises:
        UserError: if it fails.
    """
    print(example.commands, flush=True)
    environment = os.environ | {"COLUMNS": "160", "WANDB_MODE": "offline"}
    for arguments in example.arguments(folder):
        command = [str(Path(sys.executable).with_name("twinclock")), *arguments]
        done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise UserError(f"this example failed: {done.stderr}")
    for line in re.findall(r"^ *(?:disturbed|warning)\b.*", done.stdout + done.stderr, re.M):  # pass its warnings on
        print(line)
    is_launch = arguments[0] == "launch"  # a launch prints its summary to stderr, since stdout belongs to the script
    return done.stderr + done.stdout if is_launch else done.stdout


def figure_of(report: Path, heading: str) -> go.Figure:
    """Return the first figure of a report whose heading begins with these words, with the heading as its title."""
    html = report.read_text(encoding="utf-8")
    (packed,) = re.findall(r'<script id="figures" type="text/plain">(.*?)</script>', html)
    figures = json.loads(gzip.decompress(base64.b64decode(packed)))  # item N is drawn into the element "figureN"
    title, number = re.findall(rf'<h3>({heading}[^<]*)</h3><div id="figure(\d+)"', html)[0]
    return go.Figure(figures[int(number)]).update_layout(titled(title))


def draw_picture(name: str, report: Path) -> go.Figure:
    """Return the figure of a report for a picture of the manual."""
    if name in BESIDE_SPEEDUP:
        figures = twinclock.compare(report.parent).figures
        return join_in_two_columns(figures["speedup_over_workers"], figures[BESIDE_SPEEDUP[name]])
    return figure_of(report, HEADINGS[name])


def find_newest_report(folder: Path) -> Path:
    """Return the report that was written last below a folder."""
    return max(folder.rglob("report.html"), key=lambda path: path.stat().st_mtime)


def photograph_page(page: Path, picture: Path) -> None:
    """Write the top of an HTML page as a PNG file.

    Raises:
        UserError: if no browser is installed.
    """
    browser = shutil.which("chromium") or shutil.which("google-chrome")
    if browser is None:
        raise UserError(f"{picture.name} needs a browser: install Chrome or Chromium")
    options = [
        "--headless",
        "--no-sandbox",
        "--hide-scrollbars",
        "--virtual-time-budget=8000",
        "--window-size=1280,1330",
    ]
    subprocess.run([browser, *options, f"--screenshot={picture}", page.as_uri()], check=True, capture_output=True)


def copy_lecture_picture(folder: Path, pictures: list[Path]) -> None:
    """Copy the picture of the last lecture in a folder to these files.

    Raises:
        UserError: if the lecture could not draw an SVG.
    """
    drawn = max(folder.rglob("picture.html"), key=lambda path: path.stat().st_mtime).with_suffix(".svg")
    if not drawn.exists():
        raise UserError("the lecture wrote no SVG: install the extra `figures`, and Chrome or Chromium")
    for picture in pictures:
        shutil.copyfile(drawn, picture)


def refresh(page: Path, kinds: list[str]) -> None:
    """Run the examples of these kinds in a new folder, and write their output and pictures."""
    with TemporaryDirectory() as name:
        folder = Path(name)
        write_files(page.read_text(encoding="utf-8"), folder)
        for example in examples(page.read_text(encoding="utf-8")):
            if example.kind not in kinds:
                continue
            excerpt = example.excerpt(output_of(example, folder))
            print(excerpt, flush=True)
            before = f"{example.commands}\n```\n```text\n"  # the page's text just before the example's output
            text = page.read_text(encoding="utf-8").replace(before + example.shown, before + excerpt)
            page.write_text(text, encoding="utf-8")
            if example.is_lecture:
                copy_lecture_picture(folder, [page.parent / name for name in example.pictures])
            pictures = [page.parent / name for name in example.pictures if Path(name).stem in PICTURES]
            if page.name == "README.md" and "sim_here" in example.commands:  # the sweep on both clocks
                pictures.append(ROOT / FIRST_PICTURE)
                photograph_page(find_newest_report(folder), ROOT / REPORT_PICTURE)
            for picture in pictures:
                save(draw_picture(picture.stem, find_newest_report(folder)), picture)


def main(kinds: list[str]) -> int:
    """Run the command, and return its exit status."""
    words = kinds  # the command line names both kinds of examples and pages
    if not words or {"-h", "--help"} & set(words):
        print(__doc__)
        return 0
    choices = [*KINDS, *(page.name for page in PAGES)]
    for word in words:
        require(word in choices, "a kind of examples or a page", f"must be one of {', '.join(choices)}", word)
    chosen_kinds = [kind for kind in KINDS if kind in words] or list(KINDS)
    named_pages = [page for page in PAGES if page.name in words]
    for page in named_pages or PAGES:
        refresh(page, chosen_kinds)
    return 0


if __name__ == "__main__":
    sys.exit(status_of(lambda: main(sys.argv[1:])))
