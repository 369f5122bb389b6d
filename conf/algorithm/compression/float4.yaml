# Floats of a sign and three exponent bits (E3M0), summed in float32, as in Streaming DiLoCo (Douillard et al., 2025)
_target_: algorithms.parts.compression.float4.Float4
block_size: 128  # consecutive elements that share a scale of one byte
collective: all_gather  # all_gather rounds once, and its traffic grows with the workers; all_to_all rounds the mean again, and its traffic does not
error_feedback: false  # add the compression error to the next message; no effect with algorithms that send differences, such as choco_sgd
