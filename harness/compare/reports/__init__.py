"""Step 7 of a comparison: writes it as an HTML page, as tables and figures for a paper, or as a run on W&B."""
