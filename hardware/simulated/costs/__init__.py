"""The cost of torch's operators in virtual time.

metering.py         sees each operator of a rank, and charges it
repeats/            prices equal calls once, which compiled code recognises
counts/             counts its flops, bytes, rows and cycles
compute.py          turns these counts into seconds, for a device of conf/hardware/compute/
gpu/                what a GPU charges beyond that: rates that depend on shapes, and fused kernels
gpu_meter.py        the meter of a GPU, which fuses kernels
substitution.py     charges one price in place of the operators of a block
cuda_composites.py  charges functions that torch takes apart on a real GPU, such as attention, as on the CPU
image_kernels.py    the time of convolutions and other kernels for images on a GPU
kernel_cost.py      the time of native kernels
pace.py             stragglers, slowdowns and jitter
optimizers.py       lets torch's optimizers treat parameters as on a device
phases.py           the Python overhead of FSDP, DDP, pipelines and optimizers
priced.py           which operators have a cost model of their own
synchronization.py  which operators make the host wait for its GPU
"""
