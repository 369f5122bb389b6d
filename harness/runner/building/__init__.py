"""Step 1: makes the components of a run from its configuration."""
