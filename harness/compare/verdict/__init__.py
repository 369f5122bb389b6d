"""Step 4 of a comparison: decides which method wins under each condition, and which runs stopped too early."""
