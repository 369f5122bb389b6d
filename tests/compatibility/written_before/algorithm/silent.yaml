# Measures, and trains nothing
_target_: with_hooks.Silent
learning_rate: 1.0
batch_size: 1
