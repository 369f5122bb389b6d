"""Run a script at full size without the values of its large tensors: `twinclock launch --fake`.

The tensors are ordinary ones, so that torch and libraries take the same paths as with values, the simulated GPU counts
their memory, and each operator costs the same time. But large ones are never written, and so take no memory of this
machine. Torch's own `FakeTensor` would not do: libraries such as Transformers recognise it and run other operators.

    values.py      which tensors have values, and what stands in for those that do not
    shapes.py      finds the shapes of an operator's results with torch's meta kernels
    mode.py        computes small operators and skips the others
    routing.py     spreads tokens evenly over experts, and computes what follows from that
    block_masks.py finds the blocks of flex_attention's masks, which decide its time
    reads.py       reports where the script reads values that are not there, and refuses to save them
"""
