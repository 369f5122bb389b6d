"""The nodes and GPUs that a job asks for, given the launcher's settings."""

import pytest

from harness.commands.slurm.resources import fit_resources

LAUNCHER = {"nodes": 2, "tasks_per_node": 8, "gpus_per_node": None, "gres": None, "additional_parameters": {}}


@pytest.mark.parametrize(
    ("typed", "most_gpus", "flags"),
    [
        ({"gpus_per_node": 8}, None, {"gpus_per_node": 8}),
        ({"gpus_per_node": 8}, 1, {"gpus_per_node": "1"}),
        ({"gpus_per_task": 1}, 2, {"gpus_per_task": "1"}),
        ({}, 1, {}),
        ({"gres": "gpu:a100:8,disk:50"}, 1, {"gres": "disk:50,gpu:a100:1"}),
        ({"gres": "gpu:a100"}, 1, {"gres": "gpu:a100:1"}),
        ({"gres": "gpu:8,disk:50"}, 0, {"gres": "disk:50"}),
        ({"additional_parameters": {"gpus": "a100:16"}}, 1, {"gpus": "a100:1"}),
        ({"additional_parameters": {"gpus-per-node": 8, "gpu-bind": "none"}}, 0, {}),
        ({"gpus_per_task": 8, "cpus_per_gpu": 4, "mem_per_gpu": "9G"}, 0, {"cpus_per_task": 4, "mem": "9G"}),
    ],
)
def test_a_job_asks_for_no_more_gpus_than_it_can_use(typed: dict, most_gpus: int | None, flags: dict) -> None:
    settings = fit_resources(LAUNCHER | typed, most_gpus=most_gpus)
    assert settings["additional_parameters"] == flags
    assert not settings.get("gpus_per_node") and not settings.get("gres")


@pytest.mark.parametrize(
    ("nodes", "has_ranks", "nodelist"), [(2, True, "gpu[03-04]"), (2, False, "gpu03"), (1, False, "gpu[03-04]")]
)
def test_a_job_of_one_task_takes_the_first_host_of_a_run_on_several(nodes: int, has_ranks: bool, nodelist: str) -> None:
    typed = {"nodes": nodes, "additional_parameters": {"nodelist": "gpu[03-04]"}}
    settings = fit_resources(LAUNCHER | typed, has_ranks)
    assert settings["additional_parameters"] == {"nodelist": nodelist}
    assert settings["nodes"] == (nodes if has_ranks else 1)
