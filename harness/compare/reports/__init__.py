"""Exports comparisons with their figures: as an HTML page, as files for a paper, or as a run on W&B."""
