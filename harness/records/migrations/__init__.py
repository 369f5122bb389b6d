"""Brings the files of earlier releases into today's form."""
