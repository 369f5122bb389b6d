"""What GPUs charge beyond a roofline: kernels whose rate depends on their shapes, and fused operators."""
