"""Finds out what a user's model or dataset does, by trial passes before the run."""
