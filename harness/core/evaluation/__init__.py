"""Evaluates and saves a model on the workers that hold its shards, so that no process needs all of it.

on_workers.py     an evaluation, from the shards to the metrics
gathering.py      brings whole parameters to the worker that asks for them
final_weights.py  writes the trained model into the run's folder
"""
