"""Records the times of workers' events, which give a run's time breakdown and its timeline."""
