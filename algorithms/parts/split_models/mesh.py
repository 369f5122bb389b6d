"""The mesh of tensor, context, data and pipeline parallel workers, numbered as in Megatron-LM.

    rank = ((pipeline * D + data) * C + context) * T + tensor

T workers split layers, C split sequences, and D split batches. Expert layers regroup the T * C * D workers of a stage:
E neighbouring ranks divide the experts (`WorkerMesh.of_experts`).

Neighbours communicate most (Narayanan et al., SC 2021, section 3). Workers that split layers exchange activations
several times a layer, and should be on one machine. Workers that split a batch exchange gradients once a step. Stages
of a pipeline exchange activations once a micro-batch, with one neighbour each, and may be far apart.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from math import prod

from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from harness.core.declarations.preflight import Axis
from harness.errors import UserError, require
from harness.rules import Component, Count, optional


@dataclass(frozen=True)
class MeshSizes:
    """The number of workers along each axis of the mesh. `expert` divides a stage's workers, and adds no workers."""

    tensor: int = 1
    data: int = 1
    pipeline: int = 1
    context: int = 1
    expert: int = 1

    @property
    def num_workers(self) -> int:
        """The number of workers of the mesh."""
        return self.stage_size * self.pipeline

    @property
    def stage_size(self) -> int:
        """The number of workers that hold the same layers."""
        return self.tensor * self.replicas

    @property
    def replicas(self) -> int:
        """The number of workers that hold the same parameters, or shard them by FSDP or ZeRO-1."""
        return self.context * self.data

    def list_axes(self, shard_size: int = 0, names: SettingNames = ALGORITHM_NAMES) -> list[Axis]:
        """Return the axes of the mesh, outermost first.

        Args:
            shard_size: for HSDP, the size of the groups into which the data axis is divided; 0 for one group.

        Raises:
            UserError: if the data axis cannot be divided so. A single worker is always accepted.

        >>> [(axis.name, axis.size) for axis in MeshSizes(tensor=8, data=6).list_axes(shard_size=2)]
        [('pipeline', 1), ('replicate', 3), ('data', 2), ('tensor', 8)]
        """
        group_size = shard_size if shard_size and self.num_workers > 1 else self.data
        field = f"{names.prefix}.shard_size"
        rule = f"must divide {names.prefix}.mesh.data={self.data}, or be 0 for the whole axis"
        require(self.data % group_size == 0, field, rule, shard_size)
        # Along an `alike` axis all workers do the same work, so the simulator may run one for all of them.
        # The context axis `continues` the data axis: collectives also span the two as one flattened axis.
        axes = [Axis(self.pipeline, own_batches=False, name="pipeline")]
        if group_size < self.data:
            require(self.expert == 1, field, f"must be 0 with {names.prefix}.mesh.expert={self.expert}", shard_size)
            axes.append(Axis(self.data // group_size, alike=True, name="replicate"))
        axes.append(Axis(group_size, alike=True, name="data"))
        if self.context > 1:
            axes.append(Axis(self.context, alike=True, own_batches=False, name="context", continues=True))
        axes.append(Axis(self.tensor, alike=True, own_batches=False, name="tensor"))
        return axes


@dataclass(frozen=True)
class Mesh(Component):
    """The number of workers along each axis. One of `data`, `tensor` and `pipeline` may be null, and is inferred.

    Args:
        data: the number of workers that train on batches of their own.
        tensor: the number of workers that split layers.
        pipeline: the number of workers that hold stages of layers.
        context: the number of workers that split each sequence.
        expert: the number of workers that divide the experts of a layer, a divisor of data x context x tensor.
    """

    data: Count | None
    tensor: Count | None
    pipeline: Count | None
    context: Count = optional(1)
    expert: Count = optional(1)

    def __post_init__(self) -> None:
        super().__post_init__()
        if list(self._factors.values()).count(None) > 1:
            rule = "must leave at most one of data, tensor and pipeline null"
            raise UserError(f"algorithm.mesh {rule}, got {_format_sizes(self._factors)}")

    @property
    def _factors(self) -> dict[str, int | None]:
        """The sizes whose product is the number of workers."""
        sizes = {"data": self.data, "tensor": self.tensor, "pipeline": self.pipeline}
        return sizes | ({"context": self.context} if self.context > 1 else {})

    def infer_sizes(self, num_workers: int, names: SettingNames = ALGORITHM_NAMES) -> MeshSizes:
        """Return the sizes of the axes with these workers. A single worker is always accepted.

        Raises:
            UserError: if the number of workers does not fit the mesh.
        """
        if num_workers == 1:
            return MeshSizes()
        field = f"{names.prefix}.mesh"
        factors = self._factors
        product = prod(size for size in factors.values() if size is not None)
        inferred, remainder = divmod(num_workers, product)
        has_null_axis = None in factors.values()  # that axis gets the size `inferred`
        fits = remainder == 0 if has_null_axis else num_workers == product
        if not fits:
            rule = f"must multiply to {'a divisor of ' if has_null_axis else ''}{names.num_workers}={num_workers}"
            suggested = max(1, inferred) * product if has_null_axis else product
            raise UserError(f"{field} {rule}, got {_format_sizes(factors)}: set {names.num_workers}={suggested}")
        complete = {name: inferred if size is None else size for name, size in factors.items()}
        sizes = MeshSizes(**complete, expert=self.expert)
        if sizes.stage_size % self.expert:
            rule = f"must divide the {sizes.stage_size} workers that hold the same layers (data x context x tensor)"
            fewer = max(size for size in range(1, self.expert) if sizes.stage_size % size == 0)
            raise UserError(f"{field}.expert {rule}, got {self.expert}: set {field}.expert={fewer}")
        return sizes

    def format_overrides(self, sizes: MeshSizes, names: SettingNames = ALGORITHM_NAMES) -> str:
        """Return the command-line overrides that change this mesh to these sizes."""
        changed = {name: size for name, size in asdict(sizes).items() if size != getattr(self, name)}
        if self.data is None:  # the data axis is inferred, so it needs no override
            del changed["data"]
        overrides = [f"{names.prefix}.mesh.{name}={size}" for name, size in sorted(changed.items())]
        return " ".join([f"{names.num_workers}={sizes.num_workers}", *overrides])


def _format_sizes(sizes: Mapping[str, int | None]) -> str:
    """Return the mesh as a user types it."""
    pairs = [f"{name}: {'null' if size is None else size}" for name, size in sizes.items()]
    return "{" + ", ".join(pairs) + "}"
