"""Models and tensors without values, for predictions and for the dry runs of large models."""
