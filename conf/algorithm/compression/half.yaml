# Half precision: two bytes per element
_target_: algorithms.parts.compression.quantization.Half
precision: float16  # float16 (11 significant bits, up to 65,504) or bfloat16 (8 significant bits, the range of float32)
error_feedback: false  # add the rounding error to the next message
