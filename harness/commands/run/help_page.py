"""The text of `twinclock run ... --help`: one screen for a newcomer, or what the other arguments ask about.

    --help                  what to type first, and the names of all options
    algorithm --help        every option of a group in a line; `all` for those of every group
    algorithm=ddp --help    the settings of an option and of its parts, with their defaults and comments

It reads the YAML files themselves, since composing them takes Hydra longer than a reader wants to wait.
"""

import textwrap
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path

import yaml
from hydra.errors import MissingConfigException

from harness.errors import UserError
from harness.settings.commented_yaml import LOADER, settings
from harness.settings.default_problem import problem_for
from harness.settings.folders import CONF, CONFIG_DIR, GROUPS, found
from harness.settings.nesting import ENDLESS_DEFAULTS, check_yaml
from harness.settings.package_header import find_package
from harness.terminal.commands import typed

# the sections of config.yaml that have their own help page
LASTING = ("evaluate_on", "evaluate_replicas", "weights", "checkpoint", "faults")
LIMITS = ("budget", "target")  # these sections also have their own help page, except for the settings in USUAL
LOADING = ("loader",)
MEASURED = ("measured",)
USUAL = ("budget.epochs", "target.loss")
FIRST = """\
twinclock: parallel and distributed training, for real and in virtual time.
  {run} algorithm=hogwild hardware=numa2                on this machine's cores
  {run} algorithm=hogwild hardware=sim_numa2            the same in virtual time
  {run} -m algorithm=sgd,hogwild hardware=cpu,sim_cpu   every combination
  {compare:<{column}}which is faster, and why
  {tune:<{column}}which is fastest, if tuned

One option of each group; the first is the default, and sim_... is simulated:
{groups}

Settings of every run, with their defaults:
{settings}

More help:
  {run} algorithm --help       all algorithms; likewise every group, and loader
  {run} algorithm=ddp --help   the settings of ddp; likewise for any option
  {run} budget --help          steps, tokens, seconds, targets; also measured
  {run} checkpoint --help      weights, checkpoints, resume=, faults
  {run} all --help             every option of every group
--config-dir DIR adds options of your own, to these pages too."""
WIDTH = 100  # the width of a help page, in columns
WIDEST = 46  # the widest setting whose comment fits on its line; a wider setting has its comment below
Rows = dict[str, tuple[str | None, str]]  # by key: the setting's value, if it takes one, and its description


def asks_for_help(arguments: Sequence[str]) -> bool:
    """Return whether the command line's arguments include the help flag."""
    return not {"-h", "--help"}.isdisjoint(arguments)


def help_page(arguments: Sequence[str]) -> str:
    """Return the help page for a command line's arguments, which include `--help`.

    Raises:
        MissingConfigException: if the arguments choose an option that does not exist.
    """
    words = [word for before, word in pairwise(["", *arguments]) if before not in CONFIG_DIR]
    groups = GROUPS if "all" in words else [word for word in words if word in GROUPS]
    sections = [_group(group) for group in groups]
    sections += [_table(_own(page)) for page in (LIMITS, LASTING, LOADING, MEASURED) if not {*page}.isdisjoint(words)]
    for word in words:
        group, _, names = word.lstrip("+").partition("=")
        if names and group.partition("@")[0] in GROUPS:
            sections += [_option(group, name) for name in names.split(",") if name != "null"]
    return "\n\n".join(sections) or _first_screen()


def _first_screen() -> str:
    text = (CONF / "config.yaml").read_text("utf-8")
    chosen = {group: name or "null" for group, name in _defaults(text) if group in GROUPS and "/" not in group}
    chosen["problem"] = problem_for(chosen["algorithm"])
    groups: Rows = {group: (None, " ".join(dict.fromkeys([name, *_files(group)]))) for group, name in chosen.items()}
    commands = {"run": typed("run"), "compare": f"{typed('compare')} runs"}
    commands["tune"] = f"{typed('tune')} algorithm=ddp,gossip"
    apart = LIMITS + LASTING + LOADING + MEASURED
    usual = {name: row for name, row in _own(("",)).items() if name in USUAL or not name.startswith(apart)}
    column = len(commands["run"]) + 49  # where the descriptions of the first commands begin
    return FIRST.format(groups=_table(groups), settings=_table(usual), column=column, **commands)


def _own(sections: tuple[str, ...]) -> Rows:
    """Return the settings of some sections of config.yaml."""
    found = [each for each in settings((CONF / "config.yaml").read_text("utf-8")) if not each.name.startswith("hydra")]
    return {each.name: (each.value, each.comment) for each in found if each.name.startswith(sections)}


def _group(group: str) -> str:
    return _table({f"{group}={name}": (None, description(path)) for name, path in _files(group).items()})


def _option(group: str, name: str) -> str:
    """Return the description of an option, followed by its settings and the settings of its parts."""
    kind, _, place = group.partition("@")
    title = _filled(f"{group}={name}: {description(_file(kind, name))}")
    try:
        rows = _settings(kind, name, place or kind.replace("/", "."))
    except RecursionError as error:
        raise UserError(ENDLESS_DEFAULTS) from error
    return f"{title}\n{_table(rows) or '  It has no settings.'}"


def _settings(group: str, name: str, place: str) -> Rows:
    """Return the settings of an option, followed by the settings of its parts.

    Args:
        place: where the option is in the configuration of a run, such as "algorithm.outer".
    """
    text = _file(group, name).read_text("utf-8-sig")
    check_yaml(text, str(_file(group, name)))
    prefix = "" if find_package(text) == "_global_" else f"{place}."
    own: Rows = {f"{prefix}{each.name}": (each.value, each.comment) for each in settings(text)}
    parts: Rows = {}
    for part, chosen in _defaults(text):
        if part.startswith("override "):  # drop the settings of the inherited choice
            replaced = f"{place}.{part.split()[-1].rpartition('@')[2]}."
            parts = {key: row for key, row in parts.items() if not key.startswith(replaced)}
        parts |= _part(group, part, chosen, place) if part else _settings(group, str(chosen), place)
    emptied = tuple(f"{key}." for key, (value, _) in own.items() if value == "null")
    parts = {key: row for key, row in parts.items() if not key.startswith(emptied)}
    return own | parts | own  # the option's own settings come first, and their values override the parts' values


def _part(group: str, part: str, chosen: str | None, place: str) -> Rows:
    """Return the option that an entry of `defaults` chooses, such as `optimizer@outer: nesterov`, with its settings."""
    part = part.removeprefix("override ")
    kind, _, key = part.partition("@")
    kind = kind.removeprefix("/") if part.startswith("/") else f"{group}/{kind}"
    if key == group and chosen is not None:  # the option comes from another group: timed_as, for one, takes a problem
        return _settings(kind, chosen, key)
    typed = f"{kind}@{place}.{key}" if key else kind
    if chosen is None:
        return {typed: ("null", "")}
    others = ", ".join(name for name in _files(kind) if name != chosen)
    row = chosen, description(_file(kind, chosen)).rstrip(".") + (f"; or {others}" if others else "")
    is_within = kind.startswith(f"{group}/")  # settings of other groups are listed only on request
    return {typed: row} | (_settings(kind, chosen, f"{place}.{key or kind.rpartition('/')[2]}") if is_within else {})


def _defaults(text: str) -> Iterator[tuple[str, str | None]]:
    """Yield the groups and options that the `defaults` of a YAML file choose; "" stands for the group of the file."""
    for entry in (yaml.load(text, LOADER) or {}).get("defaults", []):
        if isinstance(entry, dict):
            yield from entry.items()
        elif entry != "_self_":
            yield "", entry


def _files(group: str) -> dict[str, Path]:
    """Return the files of a group's options, by name. If several folders have a name, the first user folder wins."""
    paths = sorted(found(f"{group}/*.yaml"), key=lambda path: path.is_relative_to(CONF))
    return dict(sorted({path.stem: path for path in reversed(paths)}.items()))


def _file(group: str, name: str) -> Path:
    # a subfolder may hold settings that several options share
    folder, _, name = name.removesuffix("@_here_").rpartition("/")
    files = _files(f"{group}/{folder}".rstrip("/"))
    if name not in files:
        raise MissingConfigException(f"{group}={name} is unknown", f"{group}/{name}", [*files])
    return files[name]


def description(path: Path) -> str:
    """Return the first comment line of a YAML file that is not a Hydra directive."""
    for line in path.read_text(encoding="utf-8-sig").splitlines():
        if line.startswith("#") and "@package" not in line:
            return line.lstrip("# ")
    return ""


def _table(rows: Rows) -> str:
    """Format rows as two columns, and wrap the second column."""
    typed = {name if value is None else f"{name}={value}": comment for name, (value, comment) in rows.items()}
    column = max((len(left) for left in typed if len(left) <= WIDEST), default=0) + 4
    lines = []
    for left, comment in typed.items():
        start = f"  {left}  ".ljust(column)
        if len(start) > column and comment:
            lines.append(start.rstrip())
            start = " " * column
        lines.append(_filled(comment, start, " " * column) or start)
    return "\n".join(line.rstrip() for line in lines)


def _filled(text: str, start: str = "", indent: str = "") -> str:
    return textwrap.fill(text, WIDTH, initial_indent=start, subsequent_indent=indent, break_on_hyphens=False)
