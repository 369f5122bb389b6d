# block_top_k with values of two bits, averaged over their senders, as in SparseLoCo (Sarfi et al., 2025)
defaults:
  - block_top_k
  - _self_

bits: 2  # quantize the sent values to 2, 4 or 8 bits, as algorithm/compression=bins does; null sends their dtype
mean_over: senders  # divide the sum of an element by the number of all workers, or of its senders; senders is not for send/recv
error_decay: 0.95  # multiplies the accumulated error before each message; 1 forgets nothing
