"""Compression of gradients and model updates, and averaging of compressed vectors."""
