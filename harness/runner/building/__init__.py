"""Step 1: makes the components of a run from its configuration, with defaults that suit its options."""
