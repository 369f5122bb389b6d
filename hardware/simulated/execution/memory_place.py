"""The services of a simulated rank that use shared memory: tensors, rows, native kernels and merges."""

from collections.abc import Mapping
from dataclasses import replace
from typing import override

import torch

from hardware.simulated.communication.values import described
from hardware.simulated.devices.device import Device
from hardware.simulated.devices.host_memory import SimulatedHostMemory
from hardware.simulated.execution.run_state import Machine, SharedTensor
from hardware.timeline import LOCK
from harness.core.contract.place import Place
from harness.core.contract.rows import Rows
from harness.errors import UserError
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model, SplitModel
from harness.kernels.merge import RELATIVE_COST
from harness.sampling.policies import Share


class MemoryPlace(Place):
    """The part of `SimulatedPlace` that uses shared memory."""

    _machine: Machine
    timelines: Device  # the simulated device; its `charge` takes the seconds to launch some work, and to run it

    @override
    def put_value(self, key: str, value: object) -> None:
        self._machine.stored[key] = value

    @override
    def get_value(self, key: str) -> object:
        return self._machine.stored.get(key)

    def shared(self, name: str, tensor: torch.Tensor, node: int | None) -> torch.Tensor:
        """Return one tensor that all ranks see; handing it out costs no virtual time.

        The tensor is placed on `node`, or where hardware.memory.memory_policy says.

        Raises:
            UserError: on a machine without shared memory, or if ranks differ in shape, dtype or node.
        """
        machine = self._machine
        if machine.models is None and self.host_memory is None:
            raise UserError(
                f"worker.memory.shared({name!r}) needs workers that share memory, and hardware.memory is null: choose "
                "hardware with shared memory, such as sim_numa2"
            )
        machine.engine.sync()
        offered = SharedTensor(tensor, machine.memory.home if node is None and machine.memory is not None else node)
        if name not in machine.tensors:
            with machine.engine.uncharged():
                machine.tensors[name] = SharedTensor(torch.empty_like(tensor.detach()), offered.node)
        shared = machine.tensors[name]
        if str(shared) != str(offered):
            raise UserError(
                f"worker.memory.shared({name!r}) must be given one dtype, shape and node by all workers, got {shared} "
                f"and {offered} from rank {self.rank}"
            )
        if self.rank == 0:
            with machine.engine.uncharged():
                shared.tensor.copy_(tensor.detach())
            if machine.models is not None:
                machine.models.add(shared.tensor, shared.node)
            machine.engine.happen(shared.ready)
        machine.engine.wait(shared.ready, f"rank 0 to share {name!r}")
        return shared.tensor

    def rows(
        self,
        name: str,
        kernel: Kernel,
        shares: Mapping[int | None, Share],
        share: Share,
        fresh: bool = False,  # whether to copy the rows
        sequential: bool = False,
    ) -> Rows:
        """Return the kernel, or one copy of its rows for all nodes, since the rows' location changes only the cost.

        Rows without an explicit node lie where hardware.memory.memory_policy says.
        """
        machine = self._machine
        data = kernel.row_data
        if data is None or machine.models is None:
            return Rows(kernel, share.first)
        machine.models.lay_rows(self.rank, share.node, sequential)
        for node in shares:
            title = name if node is None else f"{name} of node {node}"
            machine.placement[title] = machine.placed(node)
        if fresh:
            if name not in machine.rows:
                machine.rows[name] = kernel.over(data.apply(lambda _, tensor: tensor.clone()))
            kernel = machine.rows[name]
        return Rows(kernel, share.first)

    def gather(self, source: Rows, target: Rows, rows: torch.Tensor, begin: int, end: int) -> None:
        """Copy rows, and charge the time to read and write their bytes."""
        machine = self._machine
        data = source.kernel.row_data
        assert data is not None and machine.models is not None and machine.memory is not None
        with machine.engine.uncharged():
            super().gather(source, target, rows, begin, end)
            nonzeros = source.kernel.nonzeros(rows[begin:end])
        extra_s, nonzero_extra_s = machine.models.remote_row_s(self.rank, source.kernel)
        local_s = 1 / machine.memory.local_bytes_per_s
        row_s = extra_s + data.sample_bytes * local_s
        nonzero_s = nonzero_extra_s + data.nonzero_bytes * local_s
        self.timelines.charge(0.0, 2 * ((end - begin) * row_s + nonzeros * nonzero_s))

    def run(
        self,
        kernel: Kernel,
        model: Model,
        samples: torch.Tensor,
        learning_rate: float,
        access: Access,
        salt: int,  # the start of the kernel's sequence of random numbers
    ) -> None:
        """Run a native kernel: update by update on a shared model, and in one call on a private model.

        Raises:
            UserError: if the hardware has no cost of kernels, or the model is a view into a shared one.
        """
        whole = model.cold if isinstance(model, SplitModel) else model  # `cold` has the shape of the whole model
        machine = self._machine
        cost = self._machine.compute.kernel
        if cost is None:
            raise UserError(
                "hardware.compute must have the cost of native kernels (nonzero_s): choose a hardware/compute that has "
                "it, or set algorithm.batch_size above 1"
            )
        if machine.models is not None and not machine.placement:
            machine.placement[kernel.rows_name] = machine.placed(None)  # rows stay where they were loaded
        machine.engine.current.owe(0.0)  # the kernel's cost replaces the batch's cost
        if machine.models is not None and access.locking != "none":
            machine.models.adopt(whole, self.node)  # private models too, since their locks cost time as well
        if machine.models is not None and machine.models.holds(whole):
            begin_s = machine.engine.current.now()
            machine.models.run(self.rank, kernel, model, samples, learning_rate, access, salt)
            # the total wait, which the account records at the end of the chunk
            waited_s = machine.models.waited_s(self.rank)
            end_s = machine.engine.current.now()
            self.timelines.account.computing.add(begin_s, end_s - waited_s)
            self.timelines.account.waited(LOCK, end_s - waited_s, end_s)
            return
        if machine.models is not None and machine.models.shares_storage(whole):
            raise UserError(
                "worker.kernels.run must be given a whole shared model or a private one, got a view of "
                f"{described(whole)} into a shared one: share each part under a name of its own"
            )
        kernel(model, samples, learning_rate, replace(access, delay_s=0.0), salt)
        with machine.engine.uncharged():
            nonzeros = kernel.nonzeros(samples)
        row_s = row_nonzero_s = stall_s = 0.0  # extra seconds for memory: per row, per nonzero, and for the model
        if machine.models is not None:
            row_s, row_nonzero_s = machine.models.row_s(self.rank, kernel, samples, whole.nbytes)
            stall_s = machine.models.forgotten_s(self.rank, kernel, whole, samples)
        kernel_cost = cost.of(kernel)
        sample_s = kernel_cost.sample_s + access.delay_s + row_s
        nonzero_s = kernel_cost.nonzero_s + row_nonzero_s
        self.timelines.charge(0.0, len(samples) * sample_s + nonzeros * nonzero_s + stall_s)

    def merge(self, model: torch.Tensor, known: torch.Tensor, common: torch.Tensor, share: float) -> None:
        """Merge a replica, and charge the pass over the tensors and the cache lines that move between cores.

        Tensors that fit into the core's cache cost as much per parameter as in a kernel. Larger ones, or all if no
        kernel's cost is known, are read at the bandwidth of the socket's memory, which includes waiting for their
        lines. Writing them back overlaps the reading: on a Xeon, a merge takes no longer than a sum over its tensors.
        """
        engine = self._machine.engine
        models = self._machine.models
        if isinstance(self.host_memory, SimulatedHostMemory):
            self.host_memory.stream(6 * model.nbytes)  # three tensors are read and written
            with engine.uncharged():
                super().merge(model, known, common, share)
            return
        assert models is not None
        shared = [tensor for tensor in (model, known, common) if models.shares_storage(tensor)]
        engine.catch_up()
        read_s = models.read_s(self.rank, shared)
        self.timelines.charge(0.0, read_s)
        engine.sync()
        with engine.uncharged():
            super().merge(model, known, common, share)
        write_s = models.write_s(self.rank, shared)
        self.timelines.charge(0.0, write_s + self._time_pass_s(model, stalled_s=read_s + write_s))

    def _time_pass_s(self, model: torch.Tensor, stalled_s: float) -> float:
        """Return the seconds in which a core updates three tensors like `model`, beyond its stalls for cache lines."""
        memory = self._machine.memory
        cost = self._machine.compute.kernel
        assert memory is not None
        computing_s = 0.0 if cost is None else model.numel() * RELATIVE_COST * cost.nonzero_s
        if cost is None or 3 * model.nbytes > memory.cache_bytes:
            return max(computing_s, 3 * model.nbytes / memory.local_bytes_per_s - stalled_s)
        return computing_s
