"""Step 1 of a comparison: reads runs from their folders into two tidy tables, of runs and of evaluations."""
