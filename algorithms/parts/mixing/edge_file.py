"""Reads a graph from a text file that has an edge on each line.

    # a comment, also after %
    4                   the number of nodes, which may be left out
    source,target       a header, which may be left out
    0 1                 two nodes, apart by spaces, tabs, commas or semicolons
    1,2,0.5             further columns are not read

Nodes count from 1 if no edge names node 0. So the files of decentralizepy, of `networkx.write_edgelist`, of
`numpy.savetxt` and of spreadsheets all work.
"""

import codecs
import re
from dataclasses import dataclass
from pathlib import Path

from harness.errors import UserError


@dataclass(frozen=True)
class EdgeList:
    """The graph of a file.

    Args:
        edges: pairs of nodes, which count from 0.
        has_weights: whether a line has more than its two nodes.
    """

    num_nodes: int
    edges: list[tuple[int, int]]
    has_weights: bool


def read_edges(path: str, field: str) -> EdgeList:
    """Return the graph of a file that the setting `field` names.

    Raises:
        UserError: if the file cannot be read, has a bad line, or has no edge.
    """
    source = f"{field}={path}"
    declared: int | None = None
    edges: list[tuple[int, int]] = []
    has_weights = has_header = False
    for number, line in enumerate(_read_text(path, source).splitlines(), start=1):
        words = re.findall(r"[^\s,;\"']+", re.split("[#%]", line)[0])
        if not words:
            continue
        nodes = _parse_nodes(words[:2])
        if len(nodes) == 2:
            edges.append((nodes[0], nodes[1]))
            has_weights = has_weights or words[2:] not in ([], ["{}"])
        elif len(nodes) == len(words) == 1 and declared is None and not edges:
            declared = nodes[0]
        elif not (edges or has_header) and all(word[0].isalpha() for word in words[:2]):
            has_header = True
        else:
            rule = "must be an edge of two node numbers >= 0, such as 0 1"
            raise UserError(f"line {number} of {source} {rule}, got {line.strip()[:60]!r}", field)
    if not edges:
        raise UserError(f"{source} has no edge: add lines of two node numbers, such as 0 1", field)
    first = 0 if any(0 in edge for edge in edges) else 1
    num_nodes = max(max(edge) for edge in edges) - first + 1
    if declared is not None and declared < num_nodes:
        named = f"its edges name the nodes {first} to {first + num_nodes - 1}"
        raise UserError(f"{source} begins with a count of {declared} nodes, but {named}: correct the count", field)
    return EdgeList(declared or num_nodes, [(one - first, other - first) for one, other in edges], has_weights)


def _read_text(path: str, source: str) -> str:
    try:
        content = Path(path).expanduser().read_bytes()
    except OSError as error:
        raise UserError(f"{source} cannot be read ({error.strerror}): name a text file of edges") from error
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # PowerShell and Excel write these
    return content.decode("utf-16" if is_wide else "utf-8-sig", errors="replace")  # comments may have any encoding


def _parse_nodes(words: list[str]) -> list[int]:
    """Return the words as whole numbers >= 0, which may be written as floats; [] if one of them is none."""
    try:
        numbers = [float(word) for word in words]
    except ValueError:
        return []
    if all(number >= 0 and number.is_integer() for number in numbers):
        return [int(number) for number in numbers]
    return []
