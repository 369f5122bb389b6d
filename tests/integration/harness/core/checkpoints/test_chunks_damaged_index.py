"""Damage to any field of a checkpoint's index gets one sentence that names the file."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from commands import command

from harness.core.checkpoints.chunks import INDEX, ChunkReader
from harness.core.checkpoints.export import export
from harness.errors import UserError

RUN = "algorithm=ddp algorithm/optimizer=adam problem=digits_mlp hardware=sim_ethernet hardware.num_workers=2"
SAVING = "budget.steps=2 budget.observations=1 checkpoint.every_epochs=1 checkpoint.keep=1 baseline=none tracking=files"
SENTENCE = r"index\.json cannot be read .*restore a copy"


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    run = tmp_path_factory.mktemp("damaged") / "run"
    done = command(*RUN.split(), *SAVING.split(), f"hydra.run.dir={run}", runs_dir=run.parent)
    assert done.returncode == 0, done.stderr
    (file,) = run.glob(f"checkpoints/*/{INDEX}")
    return file, file.read_text()


def read_without_checksum(text: str) -> dict[str, Any]:
    """Return an index as releases up to 0.15 wrote it."""
    index = json.loads(text)
    del index["checksum"]
    return index


def list_places(container: Any) -> Iterator[tuple[Any, Any]]:
    for key in list(container) if isinstance(container, dict) else range(len(container)):
        yield container, key
        if isinstance(container[key], list):
            yield from list_places(container[key])


def test_every_changed_byte_is_noticed(saved: tuple[Path, str]) -> None:
    file, text = saved
    for position in range(0, text.index('"checksum"'), 7):
        file.write_text(text[:position] + chr(ord(text[position]) ^ 1) + text[position + 1 :])
        with pytest.raises(UserError, match=SENTENCE):
            ChunkReader(file.parent)


@pytest.mark.parametrize("value", [None, "zeros", -1, 10**15, 0.5, [], {}])
def test_an_earlier_index_with_a_damaged_field_is_refused_or_gives_the_same_model(
    value: Any, saved: tuple[Path, str], tmp_path: Path
) -> None:
    file, text = saved
    index = read_without_checksum(text)
    file.write_text(json.dumps(index))
    export(file.parent, tmp_path / "whole")
    for container, key in [*((index, name) for name in index), *list_places(index["entries"][0])]:
        original = container[key]
        container[key] = value
        file.write_text(json.dumps(index))
        container[key] = original
        try:
            export(file.parent, tmp_path / "damaged")
        except UserError as error:
            assert str(file.parent) in str(error)
        else:
            assert (tmp_path / "damaged").read_bytes() == (tmp_path / "whole").read_bytes()


def test_a_resume_names_the_index_and_its_unknown_dtype(saved: tuple[Path, str]) -> None:
    file, text = saved
    file.write_text(json.dumps(read_without_checksum(text)).replace('"float32"', '"floct32"'))
    done = command(f"resume={file.parents[2]}", "budget.steps=4", COLUMNS="1000")
    assert done.returncode != 0 and "Traceback" not in done.stderr
    assert f"{INDEX} cannot be read" in done.stderr and "floct32" in done.stderr
