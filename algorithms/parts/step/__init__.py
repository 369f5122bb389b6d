"""One training step: from a batch to its gradient and the update, with the bookkeeping that algorithms leave out."""
