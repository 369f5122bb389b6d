"""Step 2 of a comparison: groups repetitions into cells, pairs twins, and tells methods from conditions."""
