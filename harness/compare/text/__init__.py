"""Step 5 of a comparison: puts rankings and verdicts into sentences and into tables for a terminal."""
