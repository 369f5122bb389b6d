"""Plans the trials of a tuning, and fits the critical batch size. Nothing here runs a trial."""
