"""Counts the work of a torch operator: its flops, the bytes of its operands, and its rows."""
