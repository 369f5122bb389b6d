# No files at all: only what is printed
_target_: harness.records.tracking.Nothing
