"""A refused run deletes the folders that its command has made, and no others."""

import pytest
from commands import command

REFUSED = ["algorithm=all_reduce", "hardware=sim_ethernet", "tracking=files", "algorithm.batch_size=-1"]


@pytest.mark.slow(except_for=["out"], all_cases=True)
@pytest.mark.parametrize("folder", ["out", "a/b/out", ".", "../project"])
def test_the_users_empty_folder_stays(folder, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    done = command(*REFUSED, f"hydra.run.dir={folder}", cwd=project)
    assert done.returncode == 1 and "algorithm.batch_size" in done.stderr
    assert list(tmp_path.rglob("*")) == [project]


def test_a_folder_that_is_named_by_the_time_is_deleted(tmp_path):
    (tmp_path / "runs").mkdir()
    assert command(*REFUSED, cwd=tmp_path).returncode == 1
    assert list(tmp_path.rglob("*")) == [tmp_path / "runs"]
