"""Step 3 of a comparison: gives the cells of a problem one baseline, and orders them by their times."""
