"""Matches the ranks' collectives, sends and receives, copies their values, and times them on the network."""
