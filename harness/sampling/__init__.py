"""The options of `data=`: which samples each worker trains on, in which order, and where their rows are."""
