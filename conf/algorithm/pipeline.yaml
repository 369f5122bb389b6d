# Pipeline parallelism: stages of one model on all workers, a batch in micro-batches (GPipe: Huang et al., 2019).
# default problem: mnist1d or digits_mlp, since a linear model has no layers to split
defaults:
  - pipeline_schedule: one_f_one_b
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.pipeline.Pipeline
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # global batch size: all workers process the same samples
micro_batches: 8  # micro-batches of one run of the pipeline schedule
balance: flops  # the cost by which stages are balanced: layers (embedding, norms and head count as one each), blocks (embedding and head count little), parameters, flops (of matmuls) or measured (timing the layers counts as run time)
checkpointing: false  # activation checkpointing: true recomputes each block in the backward pass; selective keeps attention and every second matmul; attention recomputes only attention
checkpoint_early_stop: true  # stop recomputing a block once the backward pass has all that it needs
accumulate: 1  # gradient accumulation: number of runs of the pipeline schedule per batch
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
float8: false  # linear layers and experts multiply in float8: tensorwise (or true), rowwise, blockwise or mxfp8 scales (docs/guides/splitting.md)
float8_skip: []  # modules that keep their dtype besides the output layer, as patterns of names: ["*.k_proj", model.layers.0]
