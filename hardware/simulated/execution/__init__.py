"""One run of a simulated machine: its ranks, their shared state, and the real processors that compute for them."""
