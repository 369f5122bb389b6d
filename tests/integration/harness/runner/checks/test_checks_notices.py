"""What a checked setup says beforehand, though it will run."""

import pytest
from composed import checked, setup
from naming import lacks

from harness.errors import UserError
from harness.runner.identity import describe_run

RING, APART = ["algorithm.merge=ring"], "algorithm.sharing=replica_per_worker"


@pytest.mark.parametrize(
    ("algorithm", "problem", "noted"),
    [
        ("svrg", "matrix_completion", True),
        ("sgld", "matrix_completion", False),  # it gets minibatches
        ("hogwild", "cnn", False),  # it gets minibatches
        ("hogwild", "matrix_completion", False),
        ("svrg", "logistic_regression", False),
        ("all_reduce", "digits_mlp", False),  # which has a kernel for no problem
    ],
)
def test_a_problem_for_which_an_algorithm_has_no_kernel_is_noted(algorithm, problem, noted):
    small = {
        "matrix_completion": ["problem.synthetic_ratings=1000"],
        "logistic_regression": ["problem.synthetic_samples=100"],
    }
    _, notices = checked(f"algorithm={algorithm}", f"problem={problem}", *small.get(problem, []), "hardware=sim_numa2")
    named = (f"algorithm={algorithm}", "native kernel", f"problem={problem}")
    assert any(not lacks(each, *named) for each in notices) == noted


def test_a_batch_size_above_one_gets_no_note_about_native_kernels():
    _, notices = checked("algorithm=svrg", "problem=matrix_completion", "algorithm.batch_size=8", "hardware=sim_numa2")
    assert not notices


@pytest.mark.parametrize(
    ("settings", "workers"),
    [
        (["algorithm=parameter_server", "hardware.num_workers=null"], "15 of the 16"),
        (["algorithm=elastic_averaging", "hardware.num_workers=null"], "15 of the 16"),
        (["algorithm=all_reduce", "hardware.num_workers=null", "data=streamed"], "15 of the 16"),
        (["algorithm=all_reduce", "hardware.num_workers=null"], None),
        (["algorithm=parameter_server", "hardware.num_workers=8"], None),
    ],
)
def test_servers_that_take_the_place_of_workers_are_noted(settings, workers):
    _, notices = checked(*settings, "problem=digits_mlp", "hardware=sim_numa2")
    noted = [each for each in notices if each.startswith("hardware.num_workers=null")]
    assert len(noted) == (workers is not None)
    assert all(workers in each and "give those hardware.num_workers=15" in each for each in noted)


def test_if_servers_reduce_the_workers_a_note_says_how_to_keep_all_workers():
    _, notices = checked("algorithm=parameter_server", "problem=digits_mlp", "hardware=cpu")
    cores = setup("hardware=cpu", "problem=digits_mlp").hardware.workers_offered
    noted = [each for each in notices if each.startswith("hardware.num_workers=null")]
    assert len(noted) == (cores > 2) and all(f"set hardware.num_workers={cores} " in each for each in noted)


@pytest.mark.parametrize(("epochs", "noted"), [("1", True), ("1.5", False)])
def test_a_budget_too_small_for_one_step_is_noted(epochs, noted):
    _, notices = checked("algorithm=svrg", "hardware=sim_numa2", f"budget.epochs={epochs}", "algorithm.inner_epochs=3")
    assert any(not lacks(each, "budget.epochs=1", "algorithm.inner_epochs", "4 epochs") for each in notices) == noted


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        (["algorithm.merge=ring"], "algorithm.sharing=shared"),
        ([APART, "algorithm.hot_coordinates=5"], APART),
        (["algorithm.quantum=0.5"], "algorithm.precision=full"),
        (["algorithm=coordinate_descent", "algorithm.merge=average"], ""),
    ],
)
def test_settings_without_effect_are_noted_and_left_out_of_the_run_name(settings, cause):
    setup, notices = checked("algorithm=hogwild", "hardware=sim_numa2", *settings)
    assert any(each.startswith(f"{settings[-1]} ") and cause in each for each in notices)
    assert settings[-1].removeprefix("algorithm.") not in describe_run(setup, {}, None).name


SERVER, SEARCH = "algorithm=parameter_server", "algorithm=hyperparameter_search"
HALVING = ["hyperparameter_search", "strategy=successive_halving"]
SYNCHRONOUS, ASHA = "algorithm.consistency=synchronous", "algorithm.strategy=asha"


@pytest.mark.parametrize(
    ("chosen", "given", "cause"),
    [
        ([SERVER], "staleness=2", "algorithm.consistency=asynchronous"),
        ([SERVER], "backups=2", "algorithm.consistency=asynchronous"),
        ([SERVER, SYNCHRONOUS], "staleness_aware=True", SYNCHRONOUS),
        (["algorithm=local_sgd"], "group_rounds=2", "algorithm.group_size=1"),
        ([SEARCH, "algorithm.strategy=grid"], "trials=3", "algorithm.strategy=grid"),
        ([SEARCH, ASHA], "trials=8", ASHA),
        ([SEARCH], "max_epochs=4.5", "algorithm.strategy=random"),
        ([SEARCH], "optimizer.momentum=0.5", "algorithm.space.momentum=uniform(0.0, 0.95)"),
        ([SERVER, "algorithm.consistency=bounded_staleness"], "staleness=2", None),
        ([SERVER, "algorithm.consistency=backup_workers"], "backups=2", None),
        ([SERVER], "staleness_aware=True", None),
        (["algorithm=local_sgd", "algorithm.group_size=2"], "group_rounds=2", None),
        ([SEARCH], "trials=3", None),
        ([SEARCH, ASHA], "max_epochs=4.5", None),
    ],
)
def test_settings_of_other_policies_are_noted_and_left_out_of_the_run_name(chosen, given, cause):
    options = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=4", f"algorithm.{given}"]
    setup, notices = checked(*chosen, *options)
    assert (given in describe_run(setup, {}, None).name) == (cause is None)
    assert [lacks(each, f"algorithm.{given} ", cause) for each in notices] == [[]] * (cause is not None)


@pytest.mark.parametrize(
    ("chosen", "named"),
    [
        (["diloco", "period=16"], ["period=16", "budget.epochs"]),
        (["diloco", "period=12"], None),
        (["local_sgd", "period=1000", "all_reduce_epochs=0.1"], None),
        (["local_sgd", "period=4", "group_size=2"], ["period=4", "group_rounds=4"]),
        (["local_sgd", "period=4", "group_size=2", "growth=1", "group_rounds=2"], None),  # after 4 and 5 steps
        (["local_sgd", "period=4", "group_size=2", "growth=5", "group_rounds=2"], ["period=4", "group_rounds=2"]),
        (["elastic_averaging", "period=12"], ["period=12", "budget.epochs=1"]),
        (["elastic_averaging", "period=11"], None),
        (["local_sgd", "group_size=8"], ["group_size=8", "4 workers"]),
        (["local_sgd", "group_size=3", "group_rounds=1"], ["group_size=3", "4 workers"]),
        (["all_reduce", "accumulate=64"], ["accumulate=64", "batch_size=32"]),
        (["ddp", "accumulate=32"], None),
        (["sgd", "accumulate=9", "batch_size=8"], ["accumulate=9", "batch_size=8"]),
        (["sgd", "accumulate=64", "batch_size=0"], None),
        ([*HALVING, "trials=4"], ["strategy=successive_halving", "reduction=4", "trials=4"]),
        ([*HALVING, "trials=5"], None),
        (["hyperparameter_search", "strategy=asha", "max_epochs=0.9"], ["strategy=asha", "reduction=4"]),
        (["hyperparameter_search", "strategy=asha", "max_epochs=1"], None),
    ],
)
def test_events_beyond_the_budget_are_noted(chosen, named):
    algorithm, *settings = chosen
    options = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=4", "budget.epochs=1"]
    options += ["problem.minibatch_size=32"]
    _, notices = checked(f"algorithm={algorithm}", *options, *(f"algorithm.{each}" for each in settings))
    noted = [each for each in notices if not each.startswith(("algorithm=sgd uses 1", "algorithm.learning_rate="))]
    assert [lacks(each, *named) for each in noted] == [[]] * (named is not None)


def test_settings_with_an_effect_are_in_the_run_name():
    replicas = ["algorithm.sharing=hot_replica", "hardware.num_workers=2"]
    setup, notices = checked("algorithm=hogwild", "hardware=sim_numa2", *replicas, *RING)
    assert not notices and "(sharing=hot_replica, merge=ring)" in describe_run(setup, {}, None).name.replace(",", ", ")


def test_more_hot_coordinates_than_the_model_has_are_noted():
    few = ["problem.synthetic_samples=1000", "problem.synthetic_features=300", "algorithm.sharing=hot_replica"]
    _, notices = checked("algorithm=hogwild", "hardware=sim_numa2", "hardware.num_workers=2", *few)
    assert [lacks(each, "algorithm.hot_coordinates=16384", "300", "replica_per_worker") for each in notices] == [[]]


GPIPE = "algorithm/pipeline_schedule=gpipe"
SPLITS = ("algorithm.sequence_parallel=true", "algorithm.shard_data=true")


@pytest.mark.parametrize(
    ("mesh", "overrides", "axes"),
    [
        ("{data: 2, tensor: 1, pipeline: 1}", (), ()),
        ("{data: 2, tensor: 1, pipeline: 1}", (GPIPE, "algorithm.shard_data=true"), ("pipeline",)),
        ("{data: 1, tensor: 1, pipeline: 2}", (GPIPE, *SPLITS, "algorithm.micro_batches=2"), ("tensor", "data")),
    ],
)
def test_settings_without_effect_on_an_axis_of_size_one_are_noted(mesh, overrides, axes):
    chosen = ["algorithm=parallel_3d", f"algorithm.mesh={mesh}", "hardware.num_workers=2", *overrides]
    _, notices = checked(*chosen, "problem=digits_mlp", "hardware=sim_dgx")
    assert [notice.rpartition(" ")[2] for notice in notices if "has no effect" in notice] == [*axes]


@pytest.mark.parametrize(("workers", "noted"), [(7, True), (6, False), (3, False)])
def test_a_torus_that_is_a_ring_is_noted(workers, noted):
    options = ["algorithm/mixing=torus", "problem=least_squares", f"hardware.num_workers={workers}"]
    _, notices = checked("algorithm=gossip", "hardware=sim_ethernet", *options)
    assert any(not lacks(each, "algorithm/mixing=torus", f"{workers} workers", "ring") for each in notices) == noted


@pytest.mark.parametrize(("size", "noted"), [(2000, True), (1438, False)])
def test_a_batch_larger_than_the_dataset_is_noted(size, noted):
    options = ["hardware=sim_ethernet", "problem=digits_mlp", f"algorithm.batch_size={size}"]
    _, notices = checked("algorithm=gossip", *options)
    assert any(not lacks(each, "algorithm.batch_size=2000", "1,438 samples") for each in notices) == noted


@pytest.mark.parametrize(
    ("chosen", "number"),
    [
        (["fedbuff", "buffer_size=1000"], "roughly 60 client updates"),
        (["fedbuff", "buffer_size=60"], None),
        (["federated", "dropout=0.99"], "0.1 of 10 sampled clients"),
        (["federated", "dropout=0.8"], None),
    ],
)
def test_federated_settings_without_effect_are_noted(chosen, number):
    algorithm, setting = chosen
    overrides = [f"algorithm={algorithm}", f"algorithm.{setting}", "budget.epochs=3", "hardware=sim_ethernet"]
    _, notices = checked(*overrides, "problem=digits_mlp", "hardware.num_workers=10")
    assert [lacks(each, f"algorithm.{setting}", number) for each in notices] == [[]] * (number is not None)


PREDICTED = ["problem=transformer_8b", "hardware=sim_dgx"]


@pytest.mark.parametrize(("algorithm", "noted"), [("zero1", True), ("zero1_plain", False)])
def test_a_rank_by_rank_simulation_is_noted_with_the_alternative(algorithm, noted):
    _, notices = checked(f"algorithm={algorithm}", *PREDICTED, "hardware.num_workers=64")
    assert any(not lacks(each, "zero1", "rank by rank", "64") for each in notices) == noted


@pytest.mark.parametrize(("order", "noted"), [("zero_bubble", True), ("one_f_one_b", False)])
def test_the_extra_memory_of_a_split_backward_pass_is_noted(order, noted):
    chosen = [*PREDICTED, "hardware.num_workers=4", "algorithm.batch_size=8", f"algorithm/pipeline_schedule={order}"]
    _, notices = checked("algorithm=pipeline", *chosen)
    assert any(each.startswith(f"pipeline_schedule={order} ") for each in notices) == noted


@pytest.mark.parametrize(("hardware", "noted"), [("sim_ethernet", True), ("sim_dgx", False)])
def test_unknown_device_memory_is_noted(hardware, noted):
    _, notices = checked("algorithm=fsdp", PREDICTED[0], f"hardware={hardware}", "hardware.num_workers=8")
    assert any(each.startswith("hardware.compute.memory_bytes=null") for each in notices) == noted


def test_asymmetric_ranks_with_collapse_are_refused_during_the_checks():
    with pytest.raises(UserError, match=r"hardware\.stragglers.*hardware\.collapse=none"):
        checked("algorithm=fsdp", *PREDICTED, "hardware.stragglers={3: 4.0}")


def rows(folder, labels, feature=4):
    lines = [f"{label} {1 + index % 3}:1 {feature}:1" for index, label in enumerate(labels)]
    (folder / "data").write_text("\n".join(lines))
    return ["algorithm=sgd", "hardware=sim_cpu", f"problem.path={folder / 'data'}", "problem.test_fraction=0.2"]


@pytest.mark.parametrize(("labels", "noted"), [([-1] * 30 + [1] * 10, True), ([-1, -1, -1, 1] * 10, False)])
def test_held_out_rows_that_differ_from_the_training_rows_are_noted(tmp_path, labels, noted):
    _, notices = checked(*rows(tmp_path, labels))
    assert any(not lacks(each, "problem.test_fraction=0.2", "100%", "6%") for each in notices) == noted


def test_a_model_sized_by_a_huge_feature_index_is_noted_or_refused_before_it_is_built(tmp_path, monkeypatch):
    monkeypatch.setattr("harness.environment.limits.free_bytes", lambda: 3e9)
    _, notices = checked(*rows(tmp_path, [1, -1] * 10, feature=110_000_000))
    assert any(not lacks(each, "110,000,000 features", "2.2 GB") for each in notices)  # 5 times 4 bytes a feature
    with pytest.raises(UserError, match=r"200,000,000 features.*4 GB.*3 GB.*smaller data"):
        checked(*rows(tmp_path, [1, -1] * 10, feature=200_000_000))
