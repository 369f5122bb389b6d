"""Finds out what a user's model or dataset does, by dry runs before the run."""
