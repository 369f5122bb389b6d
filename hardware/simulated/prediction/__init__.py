"""Predicts steps of large models with fake tensors: few ranks stand for symmetric ones, and equal work is replayed."""
