# Streaming DiLoCo: fragments of the model are synchronized in turn, while training goes on (Douillard et al., 2025).
defaults:
  - compression: none
  - inner: none
  - optimizer: adamw
  - optimizer@outer: nesterov
  - schedule: constant
  - _self_

_target_: algorithms.streaming_diloco.StreamingDiLoCo
learning_rate: 4.0e-3  # learning rate of the inner optimizer on the built-in problems; with your model or data, the problem's rate replaces it
batch_size: ${problem.minibatch_size}  # samples per worker and step
period: 16  # local steps between two synchronizations of a fragment; 30 or 100 in the paper
fragments: 2  # number of fragments, each of whole blocks; the paper has one for every 3 blocks
strided: true  # a fragment has every n-th block; false: successive blocks
delay: 1  # local steps during which a fragment's average is in flight (tau); 0 waits for it at once
mixing: 0.5  # fraction of a replica's own weights that it keeps when the outer ones arrive (alpha)
outer_learning_rate: 0.4  # learning rate of the outer optimizer
evaluate: outer  # the model that is evaluated and saved: outer (the weights of the last outer steps) or mean (of the replicas)
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
