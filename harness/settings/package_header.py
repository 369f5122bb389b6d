"""Finds the line `# @package` of an option's file wherever it stands.

Hydra looks for it only in the first lines, and stops at a byte order mark, at `---` or at a comment. It then puts the
settings of an experiment under the key `experiment`, where nothing reads them.
"""

import re

_HEADER = re.compile(r"^\ufeff?(?:---[ \t]+)?#[ \t]*@package[ \t]+([\w./-]+)[ \t]*(?:#.*)?\r?$", re.MULTILINE)


def find_package(text: str) -> str | None:
    r"""Return the package that the text of a YAML file names; None if it names none.

    >>> find_package("---\n# Our study.\n# @package _global_\nseed: 7"), find_package("# no @package here")
    ('_global_', None)
    """
    match = _HEADER.search(text)
    return match[1] if match else None
