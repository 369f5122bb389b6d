"""The properties of an accelerator other than its speed, which a GPU script can query."""

from dataclasses import dataclass

from harness.rules import Component, Count, Positive


@dataclass(frozen=True)
class Gpu(Component):
    """A GPU as `torch.cuda` describes it, its link to the host, and the host.

    Args:
        name: the name that the driver reports.
        capability: compute capability, such as 9.0.
        num_multiprocessors: streaming multiprocessors.
        pinned_bytes_per_s: bandwidth of copies between pinned memory of the host and the GPU, each way.
        pageable_bytes_per_s: bandwidth of copies between other memory of the host and the GPU, each way.
        host_flops_per_s: float32 peak of one core of the host; the float64 peak is half of it.
        host_memory_bytes_per_s: memory bandwidth of that core.
    """

    name: str
    capability: Positive
    num_multiprocessors: Count
    pinned_bytes_per_s: Positive
    pageable_bytes_per_s: Positive
    host_flops_per_s: Positive
    host_memory_bytes_per_s: Positive
