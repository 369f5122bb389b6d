"""Comparisons with figures, as they leave Twinclock: an HTML page, files for a paper, or a run on W&B."""
