"""Pages of the documentation: the commands that they show, and the files that a reader writes."""

import re
import shlex
from pathlib import Path

ROOT = Path(__file__).parents[2]
COMMAND = r"^(?:python run.py|twinclock run) ([^#\n]+)"


def page(name):
    """The text of a page. After `#`, a name may have the heading of the one section that is wanted."""
    file, _, heading = name.partition("#")
    text = (ROOT / file).read_text()
    return re.search(rf"^## {re.escape(heading)}\n.*?(?=^## |\Z)", text, re.M | re.S)[0] if heading else text


def shown(*names):
    """The arguments of `twinclock run` or `python run.py` in some pages, each once."""
    texts = [re.sub(r"\\\n *", "", page(name)) for name in names]
    return [*dict.fromkeys(each.strip() for text in texts for each in re.findall(COMMAND, text, re.M))]


def write_study(name, folder):
    """Write the files that a page shows into a folder, and return how many lines each has."""
    files = dict(re.findall(r"^`(my_study/\S+)`\n```\w+\n(.*?)```", page(name), re.M | re.S))
    for file, text in files.items():
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        (folder / file).write_text(text)
    return {file: len(text.splitlines()) for file, text in files.items()}


def arguments(line, folder):
    """The words of a command whose files are in a folder."""
    return shlex.split(line.replace("my_study", str(folder / "my_study")))
