# Naive model parallelism: a pipeline with one micro-batch, so only one stage computes at a time.
# default problem: mnist1d or digits_mlp, since a linear model has no layers to split
defaults:
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.model_parallel.ModelParallel
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # global batch size: all workers process the same samples
balance: flops  # the cost by which stages are balanced: layers, blocks, parameters, flops (of matmuls) or measured (timing the layers counts as run time)
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
