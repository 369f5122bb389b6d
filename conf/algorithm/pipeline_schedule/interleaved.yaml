# Interleaved 1F1B: several stages per worker, for a smaller bubble and more messages (Narayanan et al., SC 2021)
_target_: algorithms.parts.pipeline.schedules.Interleaved
stages: 2  # stages per worker
