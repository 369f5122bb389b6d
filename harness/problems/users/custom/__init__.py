"""`problem=custom`: the problem (`supervised`), its `datasets`, `batches`, `rows`, `modules` and `evaluation`."""
