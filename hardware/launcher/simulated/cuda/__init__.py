"""Give `torch.cuda` to the launcher's ranks, so that scripts for GPUs run unmodified on a machine without one.

`native/` puts its own kernels behind CUDA's dispatch key, in a CPU or CUDA build of torch: tensors are truly on "cuda"
for autograd, DistributedDataParallel, FSDP2, DTensor, autocast and checkpoints, their bytes lie in the host's memory,
and the CPU's kernels compute them. The rest is Python, which `../gpu_opening.py` puts in place:

    library.py        compiles and loads the C++ code in `native/`, once for each version of torch
    driver.py         knows which GPUs a process sees, and what it has of each
    functions.py      has the low-level functions of `torch.cuda`; allocator.py and streams.py have memory and streams
    refusals.py       refuses the calls that need a real GPU, and advice.py says what to do about packages that do
    compiled_code.py  refuses to build CUDA sources and DeepSpeed's optimizers
    patches.py        changes other places of torch that have to know of the GPUs
    torch_fakes.py    counts memory and runs collectives for a script that uses torch's `FakeTensorMode` itself
    kernels/          computes what torch has for CUDA alone: fused attention, norms, recurrent cells
    stand_ins/        replaces flash_attn, attention kernels of the Hugging Face Hub, and nvidia-smi
    triton_kernels/   interprets Triton's kernels, and counts their bytes and flops
    metering.py       decides whether the GPU, its host or the link between them is charged for an operator

Only the launcher uses this folder. It follows torch's source and CUDA's documentation, and was not compared with a real
GPU. A host has one GPU for each of its ranks. A script can choose among them with `CUDA_VISIBLE_DEVICES`, but the value
in the user's shell is ignored. Each GPU has its own generator, whose numbers are neither CUDA's nor the CPU's.
"""
