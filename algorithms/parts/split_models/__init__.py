"""What FSDP, tensor parallelism and pipelines share: the mesh, a rank's parameters and their optimizer, and checks."""
