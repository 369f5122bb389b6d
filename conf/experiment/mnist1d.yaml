# @package _global_
# A study for comparing algorithms: problem=mnist1d until its target, with a short history, since evaluations take as long as the training.
defaults:
  - override /problem: mnist1d
  - override /algorithm: ddp

budget:
  until_target: true
  observations: 10
