"""Finds the parts of a model by which pipelines and tensor parallelism split it."""
