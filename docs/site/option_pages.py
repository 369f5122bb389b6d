"""The page of each option, which Sphinx reads in place of its YAML file, and the settings of every run."""

import re
import textwrap
from functools import cache
from itertools import takewhile
from pathlib import Path

from example_commands import USUAL, find_example, write_command
from markup import code, fence_text, folded, link, make_anchor, prose, table

from harness.settings import option_files
from harness.settings.commented_yaml import settings
from harness.settings.docstrings import find_source, is_built_in, read_paragraphs
from harness.settings.folders import CONF, GROUPS
from harness.settings.option_files import Rows, description

ROOT = Path(__file__).parents[2]
_FOLDER = "docs/reference"
OPTIONS = f"{_FOLDER}/options"
OVERVIEWS = {"algorithm": f"{_FOLDER}/algorithms", "hardware": f"{_FOLDER}/hardware", "problem": f"{_FOLDER}/problems"}
list_files = cache(option_files.list_files)
list_settings = cache(option_files.list_settings)
find_target = cache(option_files.find_target)


def find_overview(group: str) -> str:
    """Return the page that lists the options of a group, with the anchor of that list."""
    if group in OVERVIEWS:
        return OVERVIEWS[group]
    page = OVERVIEWS.get(group.partition("/")[0], OPTIONS)  # "algorithm/optimizer" is on the page of "algorithm"
    return f"{page}#{re.sub('[/_]', '-', group)}"


def write_page(page: str) -> str:
    """Return the Markdown of an option's page, such as "conf/algorithm/ddp"."""
    group, _, name = page.removeprefix("conf/").rpartition("/")
    # Orphans stay out of the sidebar, which would otherwise have some 250 entries.
    parts = ["---\norphan: true\n---", f"# `{group}={name}`"]
    for comment in read_header(list_files(group)[name]):
        parts.append(f"<p>{prose(comment, page)}</p>")
    parts.append(f"<p>{_describe_relatives(group, name, page)}</p>")
    if group in USUAL:
        parts += ["## Try it", fence_text(write_command(group, name), "sh")]
        if needs := find_example(group, name).needs:
            parts.append(f"<p>It needs {prose(needs, page)}.</p>")
    parts += _explain_code(group, name, page)
    parts += ["## Settings", *_describe_settings(group, name, page)]
    parts.append(f"The file is [conf/{group}/{name}.yaml](path:{name}.yaml).")
    return "\n\n".join(parts) + "\n"


def read_header(path: Path) -> list[str]:
    """Return the comments with which a YAML file begins: its description, and perhaps a paragraph of further lines."""
    comments = []
    for line in takewhile(lambda line: line.startswith("#"), path.read_text("utf-8").splitlines()):
        if "@package" not in line:
            comments.append(line.lstrip("# "))
    paragraphs = []
    for text in filter(None, [comments[0], " ".join(comments[1:])]):
        text = re.sub(r"^(no|default) ", lambda word: word[0].capitalize(), text)  # "no limit" becomes "No limit"
        paragraphs.append(text.removesuffix(".") + ".")
    return paragraphs


def _link_option(group: str, name: str, page: str) -> str:
    return link(code(name), f"conf/{group}/{name}", page)


@cache
def find_base(group: str, name: str) -> str | None:
    """Return the option that another one extends. Files of shared settings are no options."""
    for base in option_files.list_bases(group, name):
        if base in list_files(group):
            return base
    return None


def _describe_relatives(group: str, name: str, page: str) -> str:
    """Return sentences with links to an option's base, the options that extend it, and others with the same class."""
    base = find_base(group, name)
    target = find_target(group, name)
    extending = []
    sharing = []
    for other in list_files(group):
        if find_base(group, other) == name:
            extending.append(_link_option(group, other, page))
        elif other not in (name, base) and target and find_target(group, other) == target:
            sharing.append(_link_option(group, other, page))
    sentences = []
    if base:
        sentences.append(f"It is {_link_option(group, base, page)} with other settings.")
    if extending:
        sentences.append(f"It is extended by {', '.join(extending)}.")
    if not base and 0 < len(sharing) <= 4:  # omit long lists, such as all simulated hardware, which has one class
        sentences.append(f"It has the same code as {', '.join(sharing)}.")
    return " ".join([*sentences, f"See also {link(f'all options of {code(group)}', find_overview(group), page)}."])


def _explain_code(group: str, name: str, page: str) -> list[str]:
    """Return the section with the docstrings of an option's module and class, unless they are another library's."""
    target = find_target(group, name)
    source = find_source(target or "")
    if source is None or not is_built_in(source):
        return []
    paragraphs = read_paragraphs(target)
    if not paragraphs:
        return []
    targets = {other: find_overview(other) for other in GROUPS if "/" in other}  # the pages of words in backticks
    for other in list_files(group).keys() - {name}:
        targets[other] = targets[f"{group}={other}"] = f"conf/{group}/{other}"
    base = find_base(group, name)
    parts = [f"## How `{base}` works" if base and group == "algorithm" else "## How it works"]
    for text, is_preformatted in paragraphs:
        parts.append(fence_text(textwrap.dedent(text)) if is_preformatted else f"<p>{prose(text, page, targets)}</p>")
    return [*parts, f"The code is in `{source.relative_to(ROOT).as_posix()}`."]


def _list_shown_settings(group: str, name: str) -> Rows:
    """Return an option's settings and its choices of parts, such as an optimizer, without the parts' own defaults."""
    rows = dict(list_settings(group, name, group.replace("/", ".")))  # maps a key to (value, description)
    for key, (choice, _) in list(rows.items()):
        part_group, _, place = key.partition("@")  # a row that chooses a part has the key GROUP or GROUP@PLACE
        if part_group in GROUPS and choice in list_files(part_group):
            part_rows = list_settings(part_group, choice, place or part_group.replace("/", "."))
            for setting, (part_default, _) in part_rows.items():
                if setting in rows and rows[setting][0] == part_default:
                    del rows[setting]
    return rows


def _describe_settings(group: str, name: str, page: str) -> list[str]:
    """Return the table of an option's settings. Those that it inherits are in a second, folded table."""
    rows = _list_shown_settings(group, name)
    if not rows:
        return ["It has no settings."]
    parts = []
    if any("${" in (value or "") for value, _ in rows.values()):
        giving_way = link("change a default", f"{OPTIONS}#defaults-that-give-way", page)
        parts.append(f"<p>A default in {code('${...}')} follows other values. A run may also {giving_way}.</p>")
    base = find_base(group, name)
    if base is None:
        return [*parts, tabulate_settings(rows, page)]
    base_rows = _list_shown_settings(group, base)
    changed = {key: row for key, row in rows.items() if base_rows.get(key) != row}
    inherited = {key: row for key, row in rows.items() if key not in changed}
    parts.append(tabulate_settings(changed, page))
    if inherited:
        parts.append(folded(f"The settings that it inherits from {code(base)}", tabulate_settings(inherited, page)))
    return parts


def tabulate_settings(rows: Rows, page: str) -> str:
    """Return a table of settings with an anchor for each. The choice of a part links to the pages of its options."""
    cells = []
    for key, (value, comment) in rows.items():
        kind = key.partition("@")[0]  # a group, if the row chooses a part
        default = "" if value is None else code(value)
        meaning = prose(comment, page)
        if kind in GROUPS and value is not None:
            meaning = link("The options", find_overview(kind), page)
            if value in list_files(kind):
                default = _link_option(kind, value, page)
                summary = prose(description(list_files(kind)[value]).removesuffix("."), page)
                meaning = f"{summary}. {link('Other options', find_overview(kind), page)}"
        cells.append([make_anchor(key), default, meaning])
    return table("settings", ["setting", "default", "meaning"], cells)


def tabulate_common_settings() -> str:
    """Return the table of the settings that every run has."""
    rows: Rows = {}
    for setting in settings((CONF / "config.yaml").read_text("utf-8")):
        if not setting.name.startswith("hydra"):
            rows[setting.name] = setting.value, setting.comment
    return tabulate_settings(rows, OPTIONS)
