"""Iterable datasets, read by sample position, so that algorithms need no special code for them.

`stream` is the view that problems use. `cursor` is one reading from the start. `alone` runs the dataset's code as in a
single process. `samples` copies and compares the samples.
"""
