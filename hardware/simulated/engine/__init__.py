"""The engine that runs simulated ranks in turn, and advances virtual time while they wait."""
