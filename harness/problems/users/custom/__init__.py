"""`problem=custom`: the problem (`supervised`), its `datasets`, `batches` and `modules`, and its `evaluation`."""
