"""One case for each family of algorithms: a small run whose values are compared, and a larger one that is timed."""

from collections.abc import Sequence
from dataclasses import dataclass

from harness.errors import require

MOST_GPUS = 4  # the most GPUs of a case, unless hardware.num_workers is set
SMALL = "problem=digits_mlp budget.steps=24"
LARGE = (
    "problem=transformer problem.layers=8 problem.width=512 problem.hidden=1536 problem.heads=8 "
    "problem.key_value_heads=8 problem.context=256 problem.synthetic_characters=1000000 problem.evaluated_samples=1 "
    "problem.minibatch_size=16 problem.minibatch_learning_rate=0.01 budget.steps=24"
)
_EIGHT_SAMPLES = "problem=least_squares problem.samples=8 problem.features=4 budget.steps=4"
# A replay cannot repeat which updates Hogwild's reads saw. So each gradient covers all samples, and uses a lock.
_LOCKED = f"{_EIGHT_SAMPLES} algorithm.batch_size=8 algorithm.locking=global_mutex"
_DEEP = f"{SMALL} problem.hidden_sizes=[16,16,16,16,16,16,16]"
_ADAMW = "algorithm/optimizer=adamw"
_SMALL_STEPS = "algorithm.learning_rate=0.001"
_CLIENTS = "algorithm.num_clients=8 algorithm.participation=0.5 algorithm.local_epochs=1 algorithm.queue_clients=true"
_CHOSEN = ("tracking", "runs_dir", "baseline", "replay", "resume", "hydra.run.dir")  # a user may not set these


@dataclass(frozen=True)
class GpuCase:
    """An algorithm with its settings.

    Args:
        family: the name of the family of algorithms that the case represents.
        algorithm: the option of `algorithm`, and the settings common to both runs.
        values: the settings of the run whose values are compared.
        timed: the settings of the timed run; "" for no timed run.
        least_gpus: the number of ranks that the case needs, including a server. They share GPUs if there are fewer.
        resumes: whether the run whose values are compared is stopped, and resumed from its checkpoint.
    """

    family: str
    algorithm: str
    values: str = SMALL
    timed: str = LARGE
    least_gpus: int = 1
    servers: int = 0
    resumes: bool = False

    @property
    def option(self) -> str:
        """The name of the case's `algorithm` option."""
        return self.algorithm.split()[0]

    def workers(self, num_gpus: int) -> int:
        """Return the number of workers on this many GPUs: a power of two, without servers.

        >>> [GpuCase("data parallel", "ddp").workers(gpus) for gpus in (1, 3, 8)]
        [1, 2, 4]
        """
        return 2 ** (min(num_gpus - self.servers, MOST_GPUS).bit_length() - 1)


CASES = (
    GpuCase("data parallel", "ddp algorithm.accumulate=2"),
    GpuCase("convolutions, loaders", "all_reduce", "problem=cnn budget.steps=24 loader.num_workers=2", timed=""),
    GpuCase("compression", "all_reduce algorithm/compression=power_sgd"),
    GpuCase("sharded optimizer", f"zero1 {_ADAMW} {_SMALL_STEPS}"),
    GpuCase("sharded model", f"fsdp {_ADAMW} {_SMALL_STEPS}"),
    GpuCase("checkpoint and resume", f"fsdp {_ADAMW} {_SMALL_STEPS}", timed="", resumes=True),
    GpuCase("tensor parallel", "tensor_parallel", least_gpus=2),
    GpuCase("pipeline", "pipeline algorithm.micro_batches=4", _DEEP, least_gpus=2),
    GpuCase("3D parallel", "parallel_3d algorithm.micro_batches=2 algorithm.mesh.pipeline=2", _DEEP, least_gpus=4),
    GpuCase("local updates", f"diloco algorithm.period=4 {_SMALL_STEPS}"),
    GpuCase("gossip", "gossip", least_gpus=2),
    GpuCase("parameter server", "parameter_server", least_gpus=2, servers=1),
    GpuCase(
        "federated", f"federated {_CLIENTS}", "problem=digits_mlp budget.epochs=1", timed="", least_gpus=2, servers=1
    ),
    GpuCase("shared model", "hogwild", _LOCKED, timed=""),
)


@dataclass(frozen=True)
class ChosenCases:
    """The cases and the overrides that a user's settings choose.

    Args:
        num_workers: the workers of every case; None to let each case choose.
        hardware: further settings of the real GPUs.
        timed: further settings of the runs that are timed.
    """

    cases: Sequence[GpuCase]
    num_workers: int | None
    hardware: Sequence[str]
    timed: Sequence[str]

    @classmethod
    def of(cls, settings: Sequence[str]) -> ChosenCases:
        """Return the cases and overrides that these settings choose. The settings include hardware=gpus.

        Raises:
            UserError: for a setting that the command sets itself, or an algorithm that has no case.
        """
        values = {}
        for setting in settings:
            require("=" in setting, "a setting", "must have the form key=value", setting)
            key, _, value = setting.partition("=")
            values[key] = value
        for key in _CHOSEN:
            require(key not in values, key, "is chosen by this command: leave it out", values.get(key))
        options = list(dict.fromkeys(case.option for case in CASES))
        names = values.pop("algorithm", ",".join(options)).split(",")
        workers = values.pop("hardware.num_workers", None)
        for name in names:
            require(name in options, "algorithm", f"must be among {', '.join(options)} with hardware=gpus", name)
        is_count = workers is None or (workers.isdecimal() and int(workers) > 0)
        require(is_count, "hardware.num_workers", "must be one whole number >= 1", workers)
        overrides = [f"{key}={value}" for key, value in values.items() if key != "hardware"]
        hardware = [setting for setting in overrides if setting.startswith("hardware.")]
        timed = [setting for setting in overrides if setting not in hardware]
        cases = [case for case in CASES if case.option in names]
        return cls(cases, int(workers) if workers else None, hardware, timed)
