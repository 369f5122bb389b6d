"""A Sphinx extension that makes a site of pages which are written for a git host."""

import os
import re
from functools import cache, partial
from pathlib import Path
from typing import Any

import generated
import option_pages
from sphinx.application import Sphinx
from sphinx.ext.napoleon.docstring import GoogleDocstring
from sphinx.search.en import SearchEnglish

from harness.settings.folders import CONF, GROUPS

ROOT = Path(__file__).parents[2]
INDEX = ROOT / "docs/index.md"
# The site's index.html, which forwards to the README. It is written after a build that had no error.
HOME = '<!doctype html><meta charset="utf-8"><meta http-equiv="refresh" content="0; url=README.html">\n'
_LINK_TO_FILE = r"\[([^\[\]]+)\]\(([^)#:\s]+)\)"  # [words](path), where the path has no anchor and is no URL
_SECTION = r"^## (.+)\n((?:(?!## ).*\n)*)"  # captures the title after "## ", and all lines up to the next such title


class _CachedEnglish(SearchEnglish):
    """The search's language, which finds the stem of a word once, and not for each page again."""

    stem = cache(SearchEnglish.stem)


def setup(app: Sphinx) -> dict[str, bool]:
    """Connect this extension to Sphinx."""
    app.connect("source-read", _complete_page)
    app.connect("autodoc-process-docstring", _convert_sections)
    app.connect("html-page-context", partial(_share_sidebar, {}), priority=400)  # before the theme; {} is the cache
    app.add_search_language(_CachedEnglish)
    app.connect("build-finished", lambda app, error: None if error else (app.outdir / "index.html").write_text(HOME))
    return {"parallel_read_safe": True}


def _complete_page(app: Sphinx, name: str, source: list[str]) -> None:
    """Replace the text of a page, `source[0]`, with the site's: its links, generated parts and navigation."""
    if name.startswith("conf/"):
        source[0] = option_pages.write_page(name)
        return
    text = re.sub(_LINK_TO_FILE, lambda link: _convert_link(link, name), source[0])
    text = re.sub(r"^<!-- generated: (\w+) -->$", lambda mark: generated.PARTS[mark[1]](), text, flags=re.M)
    if name == app.config.root_doc:
        text += _write_sidebar()
    elif name == "experiments/README":
        text = "".join(map(_add_experiments, re.split(r"^(?=# \w)", text, flags=re.M)))  # split before each "# Title"
    source[0] = text


def _share_sidebar(
    sidebars: dict[int, str], app: Sphinx, name: str, template: str, context: dict[str, Any], tree: object
) -> None:
    """Reuse one sidebar for all option pages at the same folder depth, which saves a quarter of the build's time."""
    if not name.startswith("conf/"):
        return
    make_sidebar = context["toctree"]
    depth = name.count("/")

    def find_sidebar(**options: object) -> str:
        if depth not in sidebars:
            sidebars[depth] = make_sidebar(**options)
        return sidebars[depth]

    context["toctree"] = find_sidebar


def _convert_sections(app: Sphinx, what: str, name: str, value: object, options: object, lines: list[str]) -> None:
    """Convert `Args:` and the like. Napoleon's own hook would take the start of an attribute's sentence for a type."""
    if what not in ("attribute", "property"):
        lines[:] = GoogleDocstring(lines, what=what).lines()


def _convert_link(link: re.Match[str], name: str) -> str:
    """Return a link of the page `name` as the site needs it.

    A link to a group's folder in conf/ leads to the overview of its options. A link to another folder leads to its
    README, or becomes plain text if there is none. A YAML file that is no option is offered for download.
    """
    words, target = link.groups()
    folder = (ROOT / name).parent
    path = (folder / target).resolve()
    groups = {CONF.resolve() / group: group for group in GROUPS}
    if path in groups and option_pages.find_overview(groups[path]) != name:
        page, _, anchor = option_pages.find_overview(groups[path]).partition("#")
        address = os.path.relpath(ROOT / page, folder)
        return f'<a href="{address}.html#{anchor}">{words}</a>' if anchor else f"[{words}]({address}.md)"
    if path.suffix == ".yaml" and path.is_file() and path.parent not in groups:
        return f"[{words}](path:{target})"
    if not path.is_dir():
        return link[0]
    return f"[{words}]({Path(target, 'README.md')})" if (folder / target / "README.md").exists() else words


def _add_experiments(section: str) -> str:
    """Return a section of experiments/README.md, and add the experiments that it links to the sidebar."""
    pages = list(dict.fromkeys(re.findall(r"\]\((\w+/README)\.md\)", section)))
    return f"{section}{_write_toctree(pages)}\n" if pages else section


def _write_sidebar() -> str:
    """Return the sidebar. Each section of docs/index.md gives it the pages in the first column of its table."""
    text = _write_toctree(["All pages <docs/index>"])
    for title, section in re.findall(_SECTION, INDEX.read_text(), re.M):
        rows = re.findall(r"^\| \[(.+?)\]\((.+?)\.md\)", section, re.M)  # a row begins with "| [words](page.md)"
        pages = [f"{words} <{os.path.normpath(f'docs/{page}')}>" for words, page in rows]
        text += _write_toctree(pages, f":caption: {title}")
    return text


def _write_toctree(entries: list[str], *options: str) -> str:
    return "\n".join(["", "", "```{toctree}", ":hidden:", *options, "", *entries, "```", ""])
