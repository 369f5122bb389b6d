"""Finds and reads data files in common formats: downloads, decompresses and parses them, and caches the result."""
