# All forward passes, then all backward passes (Huang et al., 2019)
_target_: algorithms.parts.pipeline.schedules.GPipe
