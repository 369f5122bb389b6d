"""Compression of gradients and model updates, and averaging of compressed vectors.

Some algorithms take no compression, or only some kinds:

- `ddp` uses torch's communication hooks, so it takes only `half` and `power_sgd`.
- With send/recv a receiver decodes each message by itself, which rules out `power_sgd` and `mean_over=senders`. These
  messages are flat vectors, so `bins` has one table for all tensors.
- `gossip` and `ad_psgd` average models, and averages of compressed models do not converge. Published methods for pairs
  need a bound on the models' distance. `choco_sgd` sends differences instead.
- ZeRO-1, FSDP and `parallel_3d` also send weights, and a residual of the whole gradient would undo their sharding.
- Pipelines and tensor parallelism send activations, whose errors cannot be fed back to the next batch.

A simulated GPU is charged for encoding as for eager operators, and for `topk` only one pass over its input. These costs
were not checked against a GPU.

Gradients and changes of models have error feedback. Models are sent as differences from what the receivers know, since
averages of compressed models do not converge. Each receiver must then have received all earlier differences.

A single worker compresses too, so that the mathematics does not depend on the number of receivers.
"""
