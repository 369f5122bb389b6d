# ZB-H1: weight gradients fill the bubble of 1F1B (Qi et al., 2024); in torch it needs more memory than the paper and 1F1B
_target_: algorithms.parts.pipeline.schedules.ZeroBubble
stages: 1  # stages per worker; several are interleaved
