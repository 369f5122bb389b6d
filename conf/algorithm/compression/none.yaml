# No compression
_target_: algorithms.parts.compression.compressor.Uncompressed
