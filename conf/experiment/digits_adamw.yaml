# @package _global_
# A quick problem for examples: a small network learns handwritten digits with AdamW, and its target is a loss of 0.2.
defaults:
  - override /problem: digits_mlp
  - override /algorithm: ddp
  - override /algorithm/optimizer: adamw

algorithm:
  learning_rate: 0.01
target:
  loss: 0.2
budget:
  observations: 20
