"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import json
import multiprocessing

from harness.records.index import RunIndex
from tests.unit.harness.records.test_index import recorded


def add_many(root, name):
    record = recorded(root, name)
    for _ in range(50):
        RunIndex(root).add("k", record)


def test_concurrent_processes_do_not_damage_each_others_index_lines(tmp_path):
    index = RunIndex(tmp_path)
    context = multiprocessing.get_context("fork")
    processes = [context.Process(target=add_many, args=(index.root, name)) for name in "abc"]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    lines = [json.loads(line) for line in index.path.read_text().splitlines()]
    assert sorted(line["id"] for line in lines) == ["a"] * 50 + ["b"] * 50 + ["c"] * 50
