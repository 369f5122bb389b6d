"""Measures this machine, so that the simulator can predict it: `twinclock calibrate`.

on_demand.py       adds the parts that the stored calibration lacks, and replaces a disturbed one
parts.py           the parts of a calibration, and which of them a run needs
other_programs.py  finds out whether other programs use the cores
step_timer.py      the algorithms that time a run's own step (harness/runner/twin)
step_slices.py     lets several such steps take turns on real cores
step_probe.py      the probe of torch's speed, which the loops time between their blocks
everything.py      measures all parts in about three minutes, or some of them in half a minute
cluster.py         calibrates a cluster: link.py measures between two hosts, and cluster_files.py writes the hardware
rounds.py          one round of all measurements that are repeated, and the order of the fits
deadlines.py       gives each measurement a deadline, in the process of measuring_process.py
memory.py          caches, sockets and locks, on two cores at a time, with the compiled loops of probes.py
mutex_timing.py    sleeping on a mutex and being woken, for memory.py
core.py            matmuls, memory and native kernels, on one core
sharing.py         contention for cache lines between two native kernels that share a model
bandwidth.py       the bandwidth of caches, and of all cores together
operators.py       the extra cost of single torch operators, from the calls of operator_calls.py
steps.py           the cost of any operator, of a batch and of torch's libraries, from the loops of step_kinds.py
messages.py        the cost of gloo's messages and collectives, from the loops of exchange_kinds.py
waking.py          the time that workers need to start, to leave a barrier and to answer
loops.py, twins.py run loops and other programs on this machine and on a simulated one
fit.py             fits constants, so that a model predicts the measured times
storing.py         locks and writes the stored calibration
files.py           writes the constants; `harness/records/stored_calibration.py` reads them
"""
