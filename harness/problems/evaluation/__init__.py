"""What the `evaluate` methods of problems share: metrics of classes, and the choice of samples."""
