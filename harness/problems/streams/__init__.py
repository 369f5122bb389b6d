"""Iterable datasets, read by sample position, so that algorithms need no special code for them.

`stream` is the view that problems use. It is read in one of two ways:

    whole     Every process reads all samples with a `cursor`, and keeps those of its worker.
    divided   Every worker reads only its `share`, which has one `part` for each loader. `division` finds out how the
              dataset divides itself, and `libraries` knows the streams of `datasets` and WebDataset.

`alone` decides which rank the dataset's code sees. `cuts` keeps held-out rows of `datasets` out of the training set.
`samples` copies and compares the samples. `sketch` hashes some of them during a run, and `overlap` compares
those hashes. `coverage` proves an overlap. `fair_sample` draws the samples that are evaluated.
"""
