"""The files of checkpoints, what one execution of a run starts from, and the parts of goodput."""
