# 1F1B: forward and backward passes alternate once the pipeline is full, which saves activation memory (Narayanan et al., ICML 2021)
_target_: algorithms.parts.pipeline.schedules.OneFOneB
