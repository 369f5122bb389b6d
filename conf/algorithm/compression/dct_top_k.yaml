# block_top_k of each block's discrete cosine transform, averaged over the senders, as in DeMo (Peng et al., 2024)
defaults:
  - block_top_k
  - _self_

k: 32  # elements that are sent of a full block
dct: true  # send coefficients of each block's discrete cosine transform
mean_over: senders  # divide the sum of an element by the number of all workers, or of its senders; senders is not for send/recv
error_decay: 0.999  # multiplies the accumulated error before each message; 1 forgets nothing
