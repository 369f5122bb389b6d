"""Matches the collectives, sends and receives of ranks, moves their values, and has the network time them."""
