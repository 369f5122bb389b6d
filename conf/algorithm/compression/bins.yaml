# Statistical quantization: each tensor in bins around its mean, as in MuLoCo (Therien et al., 2025)
_target_: algorithms.parts.compression.bins.Bins
bits: 2  # bits per element: 2, 4 or 8
error_feedback: true  # add the compression error to the next message; no effect with algorithms that send differences, such as choco_sgd
error_decay: 0.9  # multiplies the accumulated error before each message; 1 forgets nothing
