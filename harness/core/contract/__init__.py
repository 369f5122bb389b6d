"""What hardware provides for a worker, and what an algorithm declares before a run."""
