# QSGD: quantization with stochastic rounding (Alistarh et al., 2017)
_target_: algorithms.parts.compression.quantization.QSGD
bits: 4  # bits per element, sign included: 2, 4 or 8
unbiased: false  # E Q(x) = x; false for a contraction, as error_feedback=true and CHOCO need
error_feedback: true  # add the compression error to the next message; no effect with algorithms that send differences, such as choco_sgd
