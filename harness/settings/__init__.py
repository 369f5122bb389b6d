"""Builds components from YAML files and the command line."""
