"""Run Triton's kernels on a simulated GPU: its interpreter computes them, and their bytes and flops give their time.

hooks.py       changes the package triton when a script imports it; the modules below import it themselves
grid.py        runs all programs of a launch, or a sample of them if it has fake tensors, and prices the launch
source.py      rewrites a kernel so that Python runs it as Triton's compiler reads it
builder.py     extends the interpreter by bfloat16, float8 and libdevice, and counts flops
libdevice.py   computes the functions of NVIDIA's math library
floats.py      rounds to bfloat16 and float8, and converts their bits
traffic.py     finds the tensor of each address, and counts bytes

A launch takes the longest of three times: that of its loads and stores, that of `tl.dot` at the rate of a large matmul,
and that of its other arithmetic at the rate of float32. Each byte counts at most once each way, as if the cache held
it. A grid with fewer programs than the GPU has multiprocessors computes more slowly, in proportion.

Registers, shared memory, `num_warps` and the pattern of addresses are not modelled, and `triton.autotune` takes the
first configuration that is not pruned. With fake tensors, the sample of programs can err by a tenth if programs differ,
as under a causal mask. The interpreter is that of Triton 3.7 to 3.9.
"""
