"""Ends a simulation whose running rank waits for a real lock that a suspended rank holds."""
