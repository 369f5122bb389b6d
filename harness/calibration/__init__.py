"""Measures this machine, so that the simulator can predict it: `twinclock calibrate`.

on_demand.py       checks the stored calibration before a command, and adds the parts that it lacks
parts.py           the parts of a calibration, and which of them a run needs
drift.py           short probes of the machine's speed, by which stored constants are rescaled
step_probe.py      the probe of torch's speed, which the loops time too
everything.py      measures all parts in about three minutes, or some of them in half a minute
rounds.py          one round of all measurements that are repeated, and the order of the fits
deadlines.py       gives each measurement a deadline, in the process of measuring_process.py
memory.py          caches, sockets and locks, on two cores at a time, with the compiled loops of probes.py
core.py            matmuls, memory and native kernels, on one core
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
