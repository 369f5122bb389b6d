# Sparsification: the elements at random indices (Wangni et al., 2018)
_target_: algorithms.parts.compression.sparsification.RandomK
fraction: 0.1  # fraction of the elements that is sent
unbiased: false  # multiply the sent elements by 1 / fraction; false for a contraction, as error_feedback=true and CHOCO need
error_feedback: true  # add the compression error to the next message; no effect with algorithms that send differences, such as choco_sgd
