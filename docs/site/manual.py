"""A Sphinx extension that makes a site of pages which are written for a git host."""

import os
import re
from pathlib import Path

import generated
from sphinx.application import Sphinx
from sphinx.ext.napoleon.docstring import GoogleDocstring

ROOT = Path(__file__).parents[2]
INDEX = ROOT / "docs/index.md"
HOME = '<!doctype html><meta charset="utf-8"><meta http-equiv="refresh" content="0; url=README.html">\n'


def setup(app: Sphinx) -> dict[str, bool]:
    """Connect this extension to Sphinx."""
    app.connect("source-read", _complete)
    app.connect("autodoc-process-docstring", _convert_sections)
    app.connect("build-finished", lambda app, error: error or (app.outdir / "index.html").write_text(HOME))
    return {"parallel_read_safe": True}


def _complete(app: Sphinx, name: str, source: list[str]) -> None:
    folder = (ROOT / name).parent
    text = re.sub(r"\[([^\[\]]+)\]\(([^)#:\s]+)\)", lambda link: _link(link, folder), source[0])
    text = re.sub(r"^<!-- generated: (\w+) -->$", lambda mark: generated.PARTS[mark[1]](), text, flags=re.M)
    if name == app.config.root_doc:
        text += _navigation()
    elif name == "experiments/README":
        text += _contents(["*/README"], ":glob:")
    source[0] = text


def _convert_sections(app: Sphinx, what: str, name: str, value: object, options: object, lines: list[str]) -> None:
    """Convert `Args:` and the like. Napoleon's own hook would take the start of an attribute's sentence for a type."""
    if what not in ("attribute", "property"):
        lines[:] = GoogleDocstring(lines, what=what).lines()


def _link(link: re.Match[str], folder: Path) -> str:
    """Return a link as the site needs it: one to a folder leads to its README, or is plain text if it has none."""
    words, target = link.groups()
    if not (folder / target).is_dir():
        return link[0]
    return f"[{words}]({Path(target, 'README.md')})" if (folder / target / "README.md").exists() else words


def _navigation() -> str:
    """Return the sidebar: for each section of the index, the pages with which the rows of its table begin."""
    text = _contents(["All pages <docs/index>"])
    for title, section in re.findall(r"^## (.+)\n((?:(?!## ).*\n)*)", INDEX.read_text(), re.M):
        rows = re.findall(r"^\| \[(.+?)\]\((.+?)\.md\)", section, re.M)
        pages = [f"{words} <{os.path.normpath(f'docs/{page}')}>" for words, page in rows]
        text += _contents(pages, f":caption: {title}")
    return text


def _contents(entries: list[str], *options: str) -> str:
    return "\n".join(["", "", "```{toctree}", ":hidden:", *options, "", *entries, "```", ""])
