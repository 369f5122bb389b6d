# All-reduce that says how much it averages
defaults:
  - compression: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: with_hooks.NotedAllReduce
learning_rate: ${problem.minibatch_learning_rate}
batch_size: ${problem.minibatch_size}
linear_scaling: false
accumulate: 1
