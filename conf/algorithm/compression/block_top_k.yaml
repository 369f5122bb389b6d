# Sparsification: the elements of largest magnitude in each block of each tensor, with indices of 12 bits
_target_: algorithms.parts.compression.block_top_k.BlockTopK
block_size: 64  # a side of a block is the largest divisor of the tensor's dimension up to this
k: 64  # number of elements sent from a full block
same_fraction: false  # a smaller block sends k elements too, or all it has; true: the same fraction, as in SparseLoCo's code
bits: null  # quantize the sent values to 2, 4 or 8 bits, as algorithm/compression=bins does; null sends their dtype
dct: false  # send coefficients of each block's discrete cosine transform
mean_over: workers  # divide the sum of an element by the number of all workers, or of its senders; senders is not for send/recv
error_feedback: true  # add the compression error to the next message; no effect with algorithms that send differences, such as choco_sgd
error_decay: 1.0  # multiplies the accumulated error before each message; 1 forgets nothing
