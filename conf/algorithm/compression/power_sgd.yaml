# PowerSGD: low-rank factors of the mean of all workers' matrices (Vogels et al., 2019); not for send/recv
_target_: algorithms.parts.compression.power_sgd.PowerSGD
matrix_rank: 2  # rank r of the factors; vectors, and matrices whose factors would not be smaller, are sent uncompressed
warm_start: true  # start the power iteration from the previous step's factor, not from a random one
error_feedback: true  # add the compression error to the next message
