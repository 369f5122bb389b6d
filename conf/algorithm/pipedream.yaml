# Asynchronous pipeline: batches follow each other without a flush, weights stashed (PipeDream: Narayanan et al., 2019).
# default problem: mnist1d or digits_mlp, since a linear model has no layers to split
defaults:
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.pipedream.PipeDream
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # global batch size: all workers process the same samples
balance: flops  # the cost by which stages are balanced: layers (embedding, norms and head count as one each), blocks (embedding and head count little), parameters, flops (of matmuls) or measured (timing the layers counts as run time)
accumulate: 1  # gradient accumulation: must be 1, since each batch in flight takes its own step
max_grad_norm: null  # clipping by the global norm: must be null with several workers, whose stages step at different times
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
