"""Writes the tables of options and commands into the pages of the reference: python docs/site/catalogues.py.

Each catalogue stands between the lines `<!-- begin NAME ... -->` and `<!-- end NAME -->` of its page. It is committed,
so that the page can be read in the repository. An option's row has the first comment of its YAML file, and a link to
that file. On the site, the link leads to the option's page instead.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from example_commands import DOWNLOADED, find_example
from option_pages import OPTIONS, OVERVIEWS, ROOT, find_base, find_overview, find_target, list_files, read_header

from harness.commands.dispatch import COMMANDS
from harness.settings.folders import GROUPS

PAGES = [ROOT / f"{page}.md" for page in (*OVERVIEWS.values(), OPTIONS)]
# A match captures the line that begins a catalogue, the catalogue's name, and the line that ends it.
CATALOGUE = re.compile(r"^(<!-- begin (\w+)[^\n]*-->\n).*?^(<!-- end \2 -->)$", re.M | re.S)
FAMILIES = {  # an algorithm that is not named here has the family of the one that it extends
    "Sequential": "sgd",
    "On a shared model": "hogwild svrg sgld dual_coordinate_descent coordinate_descent",
    "Data parallel": "all_reduce ddp",
    "With local steps": "local_sgd diloco streaming_diloco",
    "With servers": "parameter_server elastic_averaging async_diloco",
    "Decentralised": "gossip stochastic_gradient_push choco_sgd ad_psgd",
    "Federated": "federated fedbuff",
    "Sharded": "fsdp fsdp_plain zero1 zero1_plain",
    "Split": "pipeline model_parallel pipedream tensor_parallel parallel_3d",
    "Whole trainings": "hyperparameter_search ensemble",
    "No training": "primitives",
}
UNLISTED = {"experiment/tutorial"}  # another name of digits_adamw, which stored commands may have


def update_text(page: Path) -> str:
    """Return the text of a page with its catalogues up to date."""
    writers = {
        "algorithms": _tabulate_algorithms,
        "hardware": _tabulate_hardware,
        "problems": _tabulate_problems,
        "commands": _tabulate_commands,
        "groups": lambda: _tabulate_groups(OPTIONS),
    }
    return CATALOGUE.sub(lambda match: f"{match[1]}\n{writers[match[2]]()}{match[3]}", page.read_text("utf-8"))


def escape_text(text: str) -> str:
    """Return plain text as the Markdown of a table's cell. Code between backticks stays code."""
    pieces = text.split("`")  # the even pieces are outside of backticks
    pieces[::2] = [re.sub(r"[\\*<\[$]|\b_|_\b", r"\\\g<0>", piece) for piece in pieces[::2]]
    return "`".join(pieces).replace("|", r"\|")


def _tabulate_options(heading: str, group: str, names: Iterable[str]) -> str:
    lines = [heading, f"| `{group}=` | description |", "|---|---|"]
    for name in names:
        description = read_header(list_files(group)[name])[0]
        lines.append(f"| [`{name}`](../../conf/{group}/{name}.yaml) | {escape_text(description)} |")
    return "\n".join(lines) + "\n\n"


def _tabulate_sections(group: str, sections: dict[str, list[str]]) -> str:
    return "".join(_tabulate_options(f"## {title}", group, names) for title, names in sections.items())


def _tabulate_groups(page: str) -> str:
    """Return a section for each group that has no page of its own, and whose options this page lists."""
    text = ""
    for group in GROUPS:
        if find_overview(group).startswith(f"{page}#"):
            names = [name for name in list_files(group) if f"{group}/{name}" not in UNLISTED]
            text += _tabulate_options(f"### {group}", group, names)
    return text


def _find_family(name: str) -> str:
    for family, names in FAMILIES.items():
        if name in names.split():
            return family
    base = find_base("algorithm", name)
    return _find_family(base) if base else "Other"


def _tabulate_algorithms() -> str:
    sections = {family: names.split() for family, names in FAMILIES.items()}
    for name in list_files("algorithm"):
        members = sections.setdefault(_find_family(name), [])
        if name not in members:
            members.append(name)
    parts = _tabulate_groups(OVERVIEWS["algorithm"])
    return f"{_tabulate_sections('algorithm', sections)}## Parts of algorithms\n{parts}"


def _tabulate_hardware() -> str:
    sections: dict[str, list[str]] = {"Real": [], "Simulated": []}
    for name in list_files("hardware"):
        is_simulated = ".simulated." in (find_target("hardware", name) or "")
        sections["Simulated" if is_simulated else "Real"].append(name)
    parts = _tabulate_groups(OVERVIEWS["hardware"])
    return f"{_tabulate_sections('hardware', sections)}## Parts of simulated hardware\n{parts}"


def _tabulate_problems() -> str:
    titles = ("Ready to train", "With a download", "With your files", "Predicted")
    sections: dict[str, list[str]] = {title: [] for title in titles}
    for name in list_files("problem"):
        needs = find_example("problem", name).needs
        if name in list_files("timed_as"):
            sections["Predicted"].append(name)
        elif needs == DOWNLOADED:
            sections["With a download"].append(name)
        elif needs:
            sections["With your files"].append(name)
        else:
            sections["Ready to train"].append(name)
    return _tabulate_sections("problem", sections)


def _tabulate_commands() -> str:
    lines = ["| type | to |", "|---|---|"]
    for word, (_, purpose) in COMMANDS.items():
        lines.append(f"| `twinclock {word}` | {escape_text(purpose)} |")
    return "\n".join(lines) + "\n\n"


if __name__ == "__main__":
    for path in PAGES:
        path.write_text(update_text(path), "utf-8")
