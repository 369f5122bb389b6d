"""Small runs on the streams of `own_streams`."""

from dataclasses import replace

from composed import checked
from own_streams import GLOBAL_BATCH, LEARNING_RATE, STEPS
from run_models import average_snapshots, restore_models

from harness.runner.program.making import make_program

REPLICAS = {"sgd": 1, "ddp": 3, "fsdp": 2, "pipeline": 1, "tensor_parallel": 1, "all_reduce data=streamed": 2}
WORKERS = REPLICAS | {"pipeline": 2, "tensor_parallel": 2}
NEEDS = {"pipeline": "algorithm.micro_batches=3", "tensor_parallel": "++problem.tensor_plan={first:column,last:row}"}
REFUSED = ["federated", "fedbuff", "ensemble", "hyperparameter_search", "svrg", "sgld"]
REFUSED += ["coordinate_descent", "dual_coordinate_descent"]  # these need a linear model


def composed(kind, algorithm="ddp", *more):
    """The setup of five steps of the global batch, and its notes."""
    problem = ["problem=custom", "problem.model=own_streams.model", f"problem.dataset=own_streams.{kind}"]
    problem += ["problem.loss=torch.nn.CrossEntropyLoss", "problem.dtype=float64", "problem.evaluated_samples=7"]
    sizes = [f"hardware.num_workers={WORKERS.get(algorithm, 2)}"]
    sizes += [f"algorithm.batch_size={GLOBAL_BATCH // REPLICAS.get(algorithm, 2)}", f"budget.steps={STEPS}"]
    usual = [f"algorithm.learning_rate={LEARNING_RATE}", "budget.observations=1", "tracking=none"]
    usual += [] if any(each.startswith("hardware=") for each in more) else ["hardware=sim_ethernet"]
    own = [*f"algorithm={algorithm}".split(), *NEEDS.get(algorithm, "").split()]
    return checked(*problem, *own, *sizes, *usual, *more)


def executed(setup, **changes):
    return setup.machine.execute(replace(make_program(setup), **changes), lambda samples: None)


def weights(setup, **changes):
    execution = executed(setup, **changes)
    assert execution.failure is None, (execution.failure, getattr(execution.failure, "details", ""))
    last = average_snapshots(execution.observations, setup.num_workers)[0][-1:]
    return next(restore_models(setup.problem, 0, last))[0].state_dict()
