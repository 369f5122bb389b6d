"""The `torch.distributed` backend of real workers. It wraps gloo or NCCL, and records each operation."""
