# @package _global_
# A study that is shaped to scale: noisy labels and a fast network let 64 simulated hosts gain over 10x on mnist1d.
# Four labels in five are random, so gradients are noisy and a large batch saves steps. Most problems gain far less.
defaults:
  - override /problem: mnist1d
  - override /algorithm: all_reduce
  - override /hardware: sim_scaling

problem:
  samples: 300000  # most runs see no sample twice
  label_noise: 0.8
  minibatch_size: 512
  target_loss: null
  recipe:
    optimizer: adam
    optimizer_settings: {beta1: 0.7, beta2: 0.99}  # a run has only 50 to 250 steps
    warmup_epochs: 0.04
    learning_rate: 0.0018
    exponent: 0.5
    critical_batch: 1800
    epochs: 0.5
    largest_batch: 2048  # 64 workers take 32 samples each
  training_hints:
    algorithms:
      parameter_server: {consistency: synchronous}  # with stale gradients, Adam misses the target from 16 workers on
target:
  metric: eval/accuracy
  value: 0.8
budget:
  until_target: true
  epochs: 2.0
  observations: 4
