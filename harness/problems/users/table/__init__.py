"""`problem=table`: the `problem`, the `reading` of its files, and the `features` that their columns give."""
