# Sparsification: the elements of largest magnitude, with their indices
_target_: algorithms.parts.compression.sparsification.TopK
fraction: 0.1  # fraction of the elements that is sent
error_feedback: true  # add the compression error to the next message; no effect with algorithms that send differences, such as choco_sgd
