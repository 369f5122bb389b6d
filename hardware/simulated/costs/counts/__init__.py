"""Counts the work of a torch operator: its flops, the bytes of its operands, its rows, and a CPU's cycles."""
