"""The problems that bring their own model and data, and the generators of their data."""
