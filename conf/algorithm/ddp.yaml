# torch's DistributedDataParallel: the all-reduce of gradient buckets overlaps the backward pass (Li et al., 2020).
defaults:
  - compression: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.ddp.DDP
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and step
linear_scaling: false  # multiply the learning rate by the number of workers: the linear scaling rule (Goyal et al., section 2.1)
bucket_bytes: 26214400  # size of a gradient bucket; torch's default is 25 MiB, which a small model never fills
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
float8: false  # linear layers and experts multiply in float8: tensorwise (or true), rowwise, blockwise or mxfp8 scales (docs/guides/splitting.md)
float8_skip: []  # modules that keep their dtype besides the output layer, as patterns of names: ["*.k_proj", model.layers.0]
