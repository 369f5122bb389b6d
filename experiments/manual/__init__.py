"""Runs the examples of the README and the tutorial, and writes their output and pictures into these pages."""
