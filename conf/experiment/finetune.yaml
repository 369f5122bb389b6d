# @package _global_
# A few steps of fine-tuning distilgpt2 on the text file in problem.path, with two workers: small enough for two cores.
defaults:
  - override /problem: huggingface
  - override /algorithm: ddp
  - override /algorithm/optimizer: adamw
  - override /hardware: cpu

problem:
  context: 32
  max_samples: 32
  minibatch_size: 4
  evaluated_samples: 8
  minibatch_learning_rate: 1.0e-4
algorithm:
  learning_rate: ${problem.minibatch_learning_rate}
hardware:
  num_workers: 2
budget:
  epochs: 1.0
  observations: 2
baseline: none
