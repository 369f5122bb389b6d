# Workers are present in the intervals of a file, in seconds of run time
_target_: algorithms.parts.federation.availability.Trace
path: null  # a file with lines such as 7,0.5,2.0: rank, begin and end
repeat_s: null  # s after which the trace repeats, such as 172800 for two days; null to play it once
