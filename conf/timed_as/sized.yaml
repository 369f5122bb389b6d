# @package _global_
# Train with the times and bytes of a model of timed_as.parameters, whose step takes measured.step_s
defaults:
  - /problem@timed_as: sized
