"""The text of `twinclock run ... --help`: one screen for a newcomer, or what the other arguments ask about.

    --help                  what to type first, and the names of all options
    algorithm --help        every option of a group in a line; `all` for those of every group
    algorithm=ddp --help    how an option works, and its settings and those of its parts, with defaults and comments

It reads YAML and source files as text, so it imports neither torch nor a user's modules.
"""

import textwrap
from collections.abc import Sequence
from itertools import pairwise

from harness.errors import UserError
from harness.settings.commented_yaml import settings
from harness.settings.default_problem import USUAL_PROBLEM
from harness.settings.docstrings import read_paragraphs
from harness.settings.folders import CONF, CONFIG_DIR, GROUPS
from harness.settings.nesting import ENDLESS_DEFAULTS
from harness.settings.option_files import (
    Rows,
    description,
    find_file,
    find_target,
    list_files,
    list_settings,
    read_defaults,
)
from harness.terminal.commands import typed

# Each of the next four tuples names the sections of config.yaml that share a help page.
LASTING = ("evaluate_on", "evaluate_replicas", "weights", "checkpoint", "faults")
LIMITS = ("budget", "target")
LOADING = ("loader",)
MEASURED = ("measured",)
USUAL = ("budget.epochs", "target.loss")  # these settings of LIMITS are also on the first screen
FIRST = """\
twinclock: parallel and distributed training, for real and in virtual time.
  {run} algorithm=hogwild hardware=numa2                on this machine's cores
  {run} algorithm=hogwild hardware=sim_here             a simulation of them
  {run} -m algorithm=sgd,hogwild hardware=cpu,sim_cpu   every combination
  {compare:<{column}}which is faster, and why
  {tune:<{column}}which is fastest, if tuned

One option of each group; the first is the default, and sim_... is simulated:
{groups}

Settings of every run, with their defaults:
{settings}

More help:
  {run} algorithm --help       all algorithms; likewise every group, and loader
  {run} algorithm=ddp --help   how ddp works, and its settings; or any option
  {run} budget --help          steps, tokens, seconds, targets; also measured
  {run} checkpoint --help      weights, checkpoints, resume=, faults
  {run} all --help             every option of every group
--config-dir DIR adds options of your own, to these pages too."""
WIDTH = 100  # the width of a help page, in columns
WIDEST = 46  # the widest setting whose comment fits on its line; a wider setting has its comment below


def asks_for_help(arguments: Sequence[str]) -> bool:
    """Return whether the command line's arguments include the help flag."""
    return not {"-h", "--help"}.isdisjoint(arguments)


def help_page(arguments: Sequence[str]) -> str:
    """Return the help page for a command line's arguments, which include `--help`.

    Raises:
        MissingConfigException: if the arguments choose an option that does not exist.
    """
    # Skip the value of --config-dir, since a folder may be named like a group.
    words = [word for previous, word in pairwise(["", *arguments]) if previous not in CONFIG_DIR]
    named_groups = [word for word in words if word in GROUPS]
    groups = GROUPS if "all" in words else named_groups
    sections = [_format_group(group) for group in groups]
    for page in (LIMITS, LASTING, LOADING, MEASURED):
        if not set(page).isdisjoint(words):
            sections.append(_format_table(_read_sections(page)))
    for word in words:
        group, _, names = word.lstrip("+").partition("=")  # such as algorithm=ddp,fsdp, or Hydra's group@place=name
        if names and group.partition("@")[0] in GROUPS:
            sections += [_format_option(group, name) for name in names.split(",") if name != "null"]
    return "\n\n".join(sections) or _format_first_screen()


def _format_first_screen() -> str:
    text = (CONF / "config.yaml").read_text("utf-8")
    top_groups = {group for group in GROUPS if "/" not in group}
    defaults = {group: name or "null" for group, name in read_defaults(text) if group in top_groups}
    defaults["problem"] = USUAL_PROBLEM
    options = {group: dict.fromkeys([name, *list_files(group)]) for group, name in defaults.items()}  # default first
    groups: Rows = {group: (None, " ".join(names)) for group, names in options.items()}
    commands = {"run": typed("run"), "compare": f"{typed('compare')} runs"}
    commands["tune"] = f"{typed('tune')} algorithm=ddp,gossip"
    on_other_pages = LIMITS + LASTING + LOADING + MEASURED
    all_rows = _read_sections(prefixes=("",))  # the empty prefix matches every setting
    common = {name: row for name, row in all_rows.items() if name in USUAL or not name.startswith(on_other_pages)}
    column = len(commands["run"]) + 49  # aligns {compare} and {tune} with the three lines above them in FIRST
    return FIRST.format(groups=_format_table(groups), settings=_format_table(common), column=column, **commands)


def _read_sections(prefixes: tuple[str, ...]) -> Rows:
    """Return the settings of config.yaml whose names begin with one of the prefixes, without Hydra's own."""
    text = (CONF / "config.yaml").read_text("utf-8")
    listed = [setting for setting in settings(text) if not setting.name.startswith("hydra")]
    return {setting.name: (setting.value, setting.comment) for setting in listed if setting.name.startswith(prefixes)}


def _format_group(group: str) -> str:
    return _format_table({f"{group}={name}": (None, description(path)) for name, path in list_files(group).items()})


def _format_option(group: str, name: str) -> str:
    """Return the description of an option, the docstrings of its code, its settings and those of its parts."""
    kind, _, place = group.partition("@")  # Hydra's group@place puts an option under the key `place`
    title = _wrap_text(f"{group}={name}: {description(find_file(kind, name))}")
    try:
        rows = list_settings(kind, name, place or kind.replace("/", "."))
        target = find_target(kind, name)
    except RecursionError as error:
        raise UserError(ENDLESS_DEFAULTS) from error
    table = _format_table(rows) or "  It has no settings."
    paragraphs = []
    for paragraph in read_paragraphs(target):
        paragraphs.append(paragraph.text if paragraph.is_preformatted else _wrap_text(paragraph.text))
    if not paragraphs:
        return f"{title}\n{table}"
    return "\n\n".join([title, *paragraphs, f"Settings, with their defaults:\n{table}"])


def _format_table(rows: Rows) -> str:
    """Format rows as two columns, and wrap the second column."""
    comments = {name if value is None else f"{name}={value}": comment for name, (value, comment) in rows.items()}
    column = max((len(left) for left in comments if len(left) <= WIDEST), default=0) + 4  # two spaces on each side
    lines = []
    for left, comment in comments.items():
        start = f"  {left}  ".ljust(column)
        if len(start) > column and comment:
            lines.append(start.rstrip())
            start = " " * column
        lines.append(_wrap_text(comment, start, " " * column) or start)
    return "\n".join(line.rstrip() for line in lines)


def _wrap_text(text: str, start: str = "", indent: str = "") -> str:
    return textwrap.fill(text, WIDTH, initial_indent=start, subsequent_indent=indent, break_on_hyphens=False)
