"""The clocks of real workers, and the records that give a run's time breakdown and its timeline."""
