"""Reads a graph from a text file that has an edge on each line.

    # a comment, also after %
    4                   the number of nodes, which may be left out
    source,target       a header, which may be left out
    0 1                 two nodes, apart by spaces, tabs, commas or semicolons
    1,2,0.5             further columns are not read

Nodes count from 1 if no edge names node 0. So the files of decentralizepy, of `networkx.write_edgelist`, of
`numpy.savetxt`, of pandas and of spreadsheets all work. `harness/data_files/known_columns.py` reads the rows.
"""

from collections import defaultdict
from dataclasses import dataclass
from itertools import pairwise

from harness.data_files.known_columns import KnownColumns, parse_whole_number, read_known_columns
from harness.errors import UserError

# The patterns by which a header names the column of senders, and the column of receivers.
_COLUMNS = ("(source|src|from|sender) ?(node)? ?(id)?", "(target|dst|dest|destination|to|receiver) ?(node)? ?(id)?")


@dataclass(frozen=True)
class EdgeList:
    """The graph of a file.

    Args:
        edges: pairs of nodes, which count from 0.
        has_weights: whether a line has more than its two nodes.
        may_have_row_numbers: whether the lines could also be read as a row number and an edge.
    """

    num_nodes: int
    edges: list[tuple[int, int]]
    has_weights: bool
    may_have_row_numbers: bool = False


def read_edges(path: str, field: str) -> EdgeList:
    """Return the graph of a file that the setting `field` names.

    Raises:
        UserError: if the file cannot be read, has a bad line, or has no edge.
    """
    source = f"{field}={path}"
    table = read_known_columns(path, field, _COLUMNS, has_count=True)
    edges: list[tuple[int, int]] = []
    for row in table.rows:
        sender, receiver = map(parse_whole_number, row.cells[:2])
        if sender is None or receiver is None:
            raise table.make_error(row, "must be an edge of two node numbers >= 0, such as 0 1")
        edges.append((sender, receiver))
    if not edges:
        raise UserError(f"{source} has no edge: add lines of two node numbers, such as 0 1", field)
    has_node_zero = any(0 in edge for edge in edges)
    first = 0 if has_node_zero else 1
    num_nodes = max(max(edge) for edge in edges) - first + 1
    if table.count is not None and table.count < num_nodes:
        fault = f"its edges name the nodes {first} to {first + num_nodes - 1}"
        raise UserError(f"{source} begins with a count of {table.count} nodes, but {fault}: correct the count", field)
    has_weights = any(row.cells[2:] not in ([], ["{}"]) for row in table.rows)  # networkx writes {} for no attributes
    may_have_row_numbers = not table.is_named and _may_have_row_numbers(table, edges)  # a clear header settles it
    edges_from_zero = [(sender - first, receiver - first) for sender, receiver in edges]
    return EdgeList(table.count or num_nodes, edges_from_zero, has_weights, may_have_row_numbers)


def _may_have_row_numbers(table: KnownColumns, edges: list[tuple[int, int]]) -> bool:
    """Guess whether lines such as `0,3,5` are a row number and an edge, and not an edge and its weight.

    The guess is yes if at least two of the three signs at the end of this function hold.
    """
    shifted = []  # the edges, if they are in the second and third cells
    for row, (_, second) in zip(table.rows, edges, strict=True):
        third = parse_whole_number(row.cells[2]) if len(row.cells) > 2 else None
        if third is None:
            return False
        shifted.append((second, third))
    are_unit_weights = all(third == 1 for _, third in shifted)
    shifted_edges_fit = not are_unit_weights and len(set(shifted)) == len(shifted) and _is_plain_graph(shifted)
    first_cells_count_rows = _may_count_rows([first for first, _ in edges])
    unshifted_edges_misfit = not _is_plain_graph(edges)
    return [shifted_edges_fit, first_cells_count_rows, unshifted_edges_misfit].count(True) >= 2


def _may_count_rows(numbers: list[int]) -> bool:
    """Return whether the numbers may be row numbers: all distinct, or counting up with restarts, as 0 1 2 0 1 does."""
    if len(set(numbers)) == len(numbers):  # filtering or sorting a table leaves gaps, or another order
        return True
    if numbers[:2] not in ([0, 1], [1, 2]):  # in joined tables, each table counts its rows from 0 or from 1
        return False
    return all(after == before + 1 or after == numbers[0] for before, after in pairwise(numbers))


def _is_plain_graph(edges: list[tuple[int, int]]) -> bool:
    """Return whether no edge is a loop, and the edges connect all nodes from 0 or 1 to the highest."""
    neighbours = defaultdict(list)
    for sender, receiver in edges:
        if sender == receiver:
            return False
        neighbours[sender].append(receiver)
        neighbours[receiver].append(sender)
    highest = max(neighbours)
    reached = {highest}
    waiting = [highest]
    while waiting:
        new_nodes = set(neighbours[waiting.pop()]) - reached
        reached |= new_nodes
        waiting += new_nodes
    num_nodes = highest + 1 if 0 in neighbours else highest
    return len(reached) == num_nodes
