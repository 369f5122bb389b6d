"""One training step: from a batch to its gradient and the update, and the memory that it takes."""
