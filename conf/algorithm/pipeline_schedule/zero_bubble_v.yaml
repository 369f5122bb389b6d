# ZB-V: zero bubble with two stages per worker, placed in a V (Qi et al., 2024); in torch it needs more memory than the paper
_target_: algorithms.parts.pipeline.schedules.ZeroBubbleV
