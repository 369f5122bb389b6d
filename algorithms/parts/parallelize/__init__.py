"""Puts the techniques of model parallelism together, to split a model over a mesh of workers."""
