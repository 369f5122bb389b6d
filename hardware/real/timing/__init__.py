"""The clocks of real workers, and the records that give a run's time breakdown and its timeline.

*Host time* is `time.perf_counter()`. A worker's `HostClock` leaves out its pauses, and remembers them. Its
`CommunicationMeter` has a `Log` of the operations in each group, with *readings* of a `Stopwatch`, which become host
times after the run. The worker then hands in all its records as a `Ledger`. `breakdown.py` puts the ledgers of all
ranks on one `RunClock`.
"""
