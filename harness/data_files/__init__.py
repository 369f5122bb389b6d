"""Finds and reads data files as people save them: downloads, decompresses and parses them, and caches the result."""
