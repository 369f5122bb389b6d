"""Checkpoint files, the state from which one execution of a run starts, and the breakdown of goodput.

`folder` manages the checkpoints of a run. `saving` decides which tensors of the model and the optimizer a rank offers,
`writing` chooses the rank that writes each, and `chunks` and `metadata` define the file format. `export` and `earlier`
turn a checkpoint into weights.
"""
