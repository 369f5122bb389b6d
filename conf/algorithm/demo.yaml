# DeMo: workers send the largest DCT coefficients of their momentum, and step along the sign of the mean (Peng et al., 2024).
defaults:
  - all_reduce
  - override compression: dct_top_k
  - override optimizer: sign
  - _self_

learning_rate: 1.0e-2  # the distance that every weight moves in a step, on the built-in problems; with your model or data, the problem's rate replaces it
