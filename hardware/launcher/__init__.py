"""Runs a user's own torchrun script, for real or simulated. `harness/commands/launch/` has the command.

common/     what both kinds of run need: options, the script itself, its steps and its output
real/       starts torchrun, and records what its ranks do
simulated/  forks the ranks, and gives them virtual time and simulated GPUs
"""
