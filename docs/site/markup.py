"""Makes HTML of the plain text in docstrings and YAML comments, in which `_`, `*` and `<` have no special meaning."""

import html
import posixpath
import re
from collections.abc import Iterable, Mapping, Sequence

_MARKED = re.compile(r"`(?P<code>[^`]+)`|\b(?P<page>docs/[\w/]+)\.md\b|\barXiv:(?P<paper>\d{4}\.\d{4,5})")


def link(words: str, target: str, page: str) -> str:
    """Return a link from one page to another.

    Args:
        words: the HTML of the link's text.
        target: Sphinx's name of the other page, such as "conf/algorithm/ddp", perhaps with an anchor.
        page: the name of the page that has the link.
    """
    name, mark, anchor = target.partition("#")
    return f'<a href="{posixpath.relpath(name, posixpath.dirname(page))}.html{mark}{anchor}">{words}</a>'


def code(text: str) -> str:
    """Return text as code. If it is long, a narrow column may break it after a dot, a slash or a comma."""
    breakable = html.escape(text)
    if len(text) > 26:
        breakable = re.sub(r"(?<=[a-z][./@:])(?=[a-z])|(?<=,)", "<wbr>", breakable)
    return f'<code class="literal">{breakable}</code>'


def prose(text: str, page: str, targets: Mapping[str, str] | None = None) -> str:
    """Return text as HTML, with code between backticks, and with links to pages of the manual and to arXiv.

    Args:
        targets: the page to which a word between backticks leads, by that word.
    """
    pieces = []
    end = 0
    for match in _MARKED.finditer(text):
        pieces.append(html.escape(text[end : match.start()]))
        end = match.end()
        if match["page"]:
            pieces.append(link(match[0], match["page"], page))
        elif match["paper"]:
            pieces.append(f'<a href="https://arxiv.org/abs/{match["paper"]}">{match[0]}</a>')
        elif targets and match["code"] in targets:
            pieces.append(link(code(match["code"]), targets[match["code"]], page))
        else:
            pieces.append(code(match["code"]))
    return "".join([*pieces, html.escape(text[end:])])


def table(kind: str, heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose cells are HTML. `kind` is its class in style.css."""
    lines = [f'<div class="table-wrapper"><table class="docutils {kind}">']
    lines.append(f"<thead><tr><th>{'</th><th>'.join(heads)}</th></tr></thead><tbody>")
    for cells in rows:
        lines.append(f"<tr><td>{'</td><td>'.join(cells)}</td></tr>")
    return "\n".join([*lines, "</tbody></table></div>"])


def make_anchor(name: str) -> str:
    """Return a name as code that is an anchor, and a link to that anchor."""
    anchor = html.escape(name)
    return f'<a class="anchor" id="{anchor}" href="#{anchor}">{code(name)}</a>'


def folded(title: str, text: str) -> str:
    """Return Markdown or HTML that is hidden until the reader opens its title."""
    return f"<details><summary>{title}</summary>\n\n{text}\n\n</details>\n"


def fence_text(text: str, language: str = "text") -> str:
    """Return preformatted text as Markdown."""
    return f"````{language}\n{text.rstrip()}\n````"
