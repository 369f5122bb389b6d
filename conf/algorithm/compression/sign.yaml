# Signs times the mean magnitude, one bit per element (Karimireddy et al., 2019)
_target_: algorithms.parts.compression.quantization.Sign
error_feedback: true  # add the compression error to the next message; no effect with algorithms that send differences, such as choco_sgd
