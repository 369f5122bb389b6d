"""Run Triton's kernels on a simulated GPU: its interpreter computes them, and their bytes and flops give their time.

hooks.py       changes the package triton when a script imports it; the modules below import it themselves
grid.py        runs all programs of a launch, or a sample of them if it has fake tensors, and prices the launch
source.py      rewrites a kernel so that Python runs it as Triton's compiler reads it
builder.py     extends the interpreter by bfloat16, float8 and libdevice, and counts flops
libdevice.py   computes the functions of NVIDIA's math library
floats.py      rounds to bfloat16 and float8, and converts their bits
traffic.py     finds the tensor of each address, and counts bytes
"""
