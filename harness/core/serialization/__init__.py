"""Turns what processes exchange into bytes and back.

codec.py  encodes messages, without pickle
spool.py  encodes snapshots, and keeps them until they are evaluated
"""
