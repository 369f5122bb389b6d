"""The modules that use torch's internals: a `torch.distributed` backend in virtual time, and fake tensors."""
