"""Compares data parallel training, DiLoCo and Streaming DiLoCo for 8B parameters on four sites."""
