"""Turns a finished simulation with fake tensors into its prediction."""

from hardware.base import Execution
from hardware.simulated.network.base import Network
from hardware.simulated.network.ethernet import NcclOverTcp
from hardware.simulated.prediction.known_error import Cluster, is_slow
from hardware.simulated.prediction.simulation import PredictedSimulation
from hardware.simulated.prediction.steps import Predicted
from harness.core.program.program import Program


def add_prediction(simulation: PredictedSimulation, network: Network, program: Program, execution: Execution) -> None:
    """Add the prediction to an execution's metrics. If a worker lacks memory, also set the execution's failure."""
    machine = simulation.machine
    num_workers = program.workers(machine.num_ranks)
    _, batches_per_step = program.preflight.batch_of(0, num_workers)  # workers that split one model share a batch
    step_samples: float = program.algorithm.count_batch_samples(program.problem) * batches_per_step
    if program.algorithm.synchronous and program.preflight.period is None:
        # A small budget may have cut the last batch short, so take the mean of the steps that were run.
        step_samples = machine.counters["samples"] / max(1, machine.counters["updates"])
    workers = [place for place in simulation.places if place.rank < num_workers]
    for place in workers:
        place.steps.sent.cut()  # close the last step's entry in the log of sent bytes, since no later step does
    server_ranks = range(num_workers, num_workers + program.algorithm.servers())
    server_steps = {place.rank: place.steps for place in simulation.places if place.rank in server_ranks}
    predicted = Predicted(
        steps={place.rank: place.steps for place in workers},
        finish_s=[place.finish_s for place in workers],
        num_ranks=machine.num_ranks,
        samples=step_samples,
        device_of=machine.compute_of,
        servers=server_steps,
        symmetry=simulation.symmetry,
        has_slow_links=is_slow(network.wires(machine.num_ranks), simulation.traffic()),
        cluster=Cluster(
            num_hosts=len(set(machine.fabric.hosts.tolist())),
            uses_tcp=isinstance(machine.fabric.protocol, NcclOverTcp),
            has_step=machine.compute_factor is not None,
            has_collectives=bool(getattr(machine.fabric.protocol, "timings", ())),
        ),
    )
    execution.metrics |= predicted.metrics(program)
    execution.failure = predicted.shortage(program)
