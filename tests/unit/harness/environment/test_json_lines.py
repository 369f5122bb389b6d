"""A torn line of a file of JSON Lines costs no other line."""

from harness.environment.json_lines import append_line, read_lines


def test_a_torn_line_is_ignored_and_then_reported_and_spares_the_next_one(tmp_path):
    path = tmp_path / "lines.jsonl"
    path.write_bytes('[1]\n\n["µ'.encode()[:-1])
    assert read_lines(path) == ([[1]], [], 5)
    append_line(path, "[2]")
    assert read_lines(path) == ([[1], [2]], [3], path.stat().st_size)


def test_a_reader_that_follows_a_file_gets_each_line_once_it_is_whole(tmp_path):
    path = tmp_path / "lines.jsonl"
    assert read_lines(path).entries == []
    path.write_text("1\n2")
    first = read_lines(path)
    path.write_text("1\n23\n")
    assert first.entries + read_lines(path, start_bytes=first.length_bytes).entries == [1, 23]


def test_unicode_line_separators_do_not_end_a_line(tmp_path):
    append_line(tmp_path / "lines.jsonl", '"a\u2028b"')
    assert read_lines(tmp_path / "lines.jsonl").entries == ["a\u2028b"]
