"""Splits a model among workers, by any combination of the techniques in the neighbouring folders.

parallelize   the function that builds a worker's part of the model; read this first
algorithm     the base class of the algorithms that call it
settings      `Parallelism`, in which an algorithm says how to split the model
checks        refuses a split that cannot work, before workers start
local_model   the two forms of a worker's model: all layers, or some stages of a pipeline
sharding      applies FSDP as the settings say
memory        suggests splits that need less memory
"""
