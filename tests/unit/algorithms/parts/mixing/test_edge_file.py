"""Edge files are read as libraries and spreadsheets save them, or are refused with their line."""

import gzip

import networkx as nx
import numpy as np
import pytest
from composed import checked

from algorithms.parts.mixing.edge_file import read_edges
from harness.errors import UserError

RING = [(0, 1), (1, 2), (2, 3), (3, 0)]


def make_ring(**attributes):
    graph = nx.DiGraph()
    graph.add_edges_from(RING, **attributes)
    return graph


def read(folder, content):
    path = folder / "edges"
    if callable(content):
        content(path)
    else:
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return read_edges(str(path), "algorithm.mixing.path")


FILES = {
    "networkx": lambda path: nx.write_edgelist(make_ring(), path),
    "attributes": lambda path: nx.write_edgelist(make_ring(weight=2, color="#f00"), path),
    "attributes_and_commas": lambda path: nx.write_edgelist(make_ring(weight=2, kind="a"), path, delimiter=","),
    "equal_weights": lambda path: nx.write_weighted_edgelist(make_ring(weight=1), path),
    "numpy": lambda path: np.savetxt(path, RING, header="a ring"),
    "numpy_header": lambda path: np.savetxt(path, [(7, *edge) for edge in RING], header="weight source target"),
    "pandas": lambda path: nx.to_pandas_edgelist(make_ring()).to_csv(path),
    "pandas_tabs": lambda path: nx.to_pandas_edgelist(make_ring(weight=3)).to_csv(path, sep="\t"),
    "pandas_twice": lambda path: nx.to_pandas_edgelist(make_ring()).reset_index().to_csv(path),
    "pandas_without_names": ",0,1\n0,0,1\n1,1,2\n2,2,3\n3,3,0\n",
    "r": '"","a","b"\n"1",1,2\n"2",2,3\n"3",3,4\n"4",4,1\n',
    "r_table": '"V1" "V2"\n"1" 1 2\n"2" 2 3\n"3" 3 4\n"4" 4 1\n',
    "r_table_with_weights": '"to" "from" "w"\n"1" 2 1 0.5\n"2" 3 2 1\n"3" 4 3 1\n"4" 1 4 1\n',
    "pandas_blanks": lambda path: nx.to_pandas_edgelist(make_ring()).to_csv(path, sep=" "),
    "pandas_blanks_without_names": " 0 1\n0 0 1\n1 1 2\n2 2 3\n3 3 0\n",
    "pandas_blanks_filtered": " 0 1\n0 0 1\n2 1 2\n5 2 3\n6 3 0\n",
    "header_without_weights": '"source","target"\n"0","1",5\n"1","2",5\n"2","3",5\n"3","0",5\n',
    "index_as_node": "index,neighbor\n0,1\n1,2\n2,3\n3,0\n",
    "index_as_node_with_weights": "index,neighbor,distance\n0,1,9\n1,2,8\n2,3,9\n3,0,7\n",
    "capitals_in_comments": "#NODES\t4\n#TODO!\n0\t1 #WHY?\n\t#TODO!\n1\t2\n2\t3\n3\t0\n",
    "other_order": "Links of May\n\nWeight;Target;Source\n0,5;1;0\n1;2;1\n1;3;2\n1;0;3\n",
    "whole_weights": "0 1 5\n1 2 3\n2 3 2\n3 0 7\n",
    "title": "Edges from one to another\n0 1\n1 2\n2 3\n3 0\n",
    "count_in_a_sheet": "4,\n0,1\n1,2\n2,3\n3,0\n",
    "aligned": "0\t\t1\n1\t\t2\n2\t\t3\n3\t\t0\n",
    "margin": ",source,target\n,0,1\n,1,2\n,2,3\n,3,0\n",
    "comments": "#####\n#NODES 4\n#0,2\n0,1#first\n1,2 % it's \"long\n2,3\n3,0\n",
    "packed": gzip.compress("source|target\n0|1\n1|2\nsource|target\n2|3\n3|0\n".encode("utf-16-le")),
}


@pytest.mark.parametrize("name", FILES)
def test_a_ring_is_read_from_any_program(tmp_path, name):
    graph = read(tmp_path, FILES[name])
    assert (graph.num_nodes, graph.edges) == (4, RING) and not graph.may_have_row_numbers


def test_a_path_with_weights_of_one_is_no_numbered_star(tmp_path):
    graph = read(tmp_path, "1 2 1\n2 3 1\n3 4 1\n")
    assert graph.edges == RING[:3] and not graph.may_have_row_numbers


@pytest.mark.parametrize(
    "rows",
    [
        [(0, 1, 2), (0, 3, 1), (1, 2, 3), (2, 3, 2)],
        [(1, 0, 2), (2, 0, 1), (3, 0, 2)],
        [(0, 0, 2), (0, 1, 1), (1, 1, 2), (1, 2, 1)],
    ],
)
def test_small_whole_weights_need_no_header(tmp_path, rows):
    graph = read(tmp_path, lambda path: np.savetxt(path, rows))
    assert graph.edges == [row[:2] for row in rows] and not graph.may_have_row_numbers


def test_row_numbers_are_no_weights(tmp_path):
    assert not read(tmp_path, FILES["pandas"]).has_weights
    assert read(tmp_path, FILES["pandas_tabs"]).has_weights


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("weight source target\n0 1 0 1\n", "line 2 .* 4 cells, and the header has 3"),
        ("source,target\n#N/A,1\n1,2\n", "line 2 .* error #N/A"),
        ("#REF! #REF!\n1 2\n", "line 1 .* error #REF!"),
        ("0;1\n#NV;1\n", "line 2 .* error #NV"),
        ("0\t1\n1\t#DIV/0!\n", "line 2 .* error #DIV/0!"),
        ("0,1\n####,1\n", "line 2 .* error ####"),
        ("source,target\n4,\n0,1\n", "line 2 .*'4,'"),
        ("0,1,2\n1,,2\n", "line 2 .*'1,,2'"),
        ("0\t1\t2\n" * 9 + "1\t\t2\n", "line 10"),
        ("ann,bo\nbo,cy\n", "line 2 .* node numbers"),
        ("source,from,target\n0,1,2\n", "line 1 .* source and from"),
        ('0,1\n"1,2\n', "line 2 .* quote"),
    ],
)
def test_what_is_ambiguous_is_refused_with_its_line(tmp_path, content, message):
    with pytest.raises(UserError, match=message):
        read(tmp_path, content)


@pytest.mark.parametrize(
    "content",
    [
        "0,0,1\n1,0,3\n2,1,2\n3,2,3\n",
        "from to\n1 2 3\n2 3 1\n3 1 2\n",
        "0,0,1\n1,1,2\n2,2,0\n0,1,0\n1,2,1\n2,0,2\n",
        "0,1,2\n1,2,3\n0,2,1\n1,3,2\n",
        "0,0,1\n2,1,2\n5,2,0\n",
        "0,2,1\n1,3,1\n2,4,1\n",
        "n,a,b\n0,1,2\n1,2,0\n2,0,1\n",
    ],
)
def test_possible_row_numbers_are_noticed(tmp_path, content):
    assert read(tmp_path, content).may_have_row_numbers


def check_gossip(folder, num_workers):
    graph = ["algorithm=gossip", "algorithm/mixing=edge_file", f"algorithm.mixing.path={folder}/edges"]
    return checked(*graph, "problem=digits_mlp", "hardware=sim_ethernet", f"hardware.num_workers={num_workers}")


def test_a_ring_with_whole_weights_is_a_ring_and_the_other_reading_is_named(tmp_path):
    assert read(tmp_path, "0 1 2\n1 2 3\n2 3 1\n3 0 1\n").edges == RING
    _, notes = check_gossip(tmp_path, 4)
    assert any("may be a row number" in note and "source,target,weight" in note for note in notes)


@pytest.mark.parametrize("num_workers", [3, 4], ids=["size", "connection"])
def test_the_refusal_of_a_graph_names_its_other_reading(tmp_path, num_workers):
    (tmp_path / "edges").write_text("0,0,1\n1,1,2\n2,2,3\n3,3,0\n")
    with pytest.raises(UserError, match=r"row number.*index,source,target"):
        check_gossip(tmp_path, num_workers)
