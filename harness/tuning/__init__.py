"""Which trials a tuning runs, and the critical batch size. These are plans and arithmetic, which run nothing."""
