# The unweighted median of each coordinate (Yin et al., 2018); workers all-gather the updates, or a server keeps them all
_target_: algorithms.parts.combining.rules.Median
