"""Fully sharded data parallelism: the blocks that are gathered, their shards, and activation checkpointing."""
