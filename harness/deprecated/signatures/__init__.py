"""Adapters for old arguments and members, in a file for each part of Twinclock. `../old_calls.py` calls them."""
