"""One run of a simulated machine. `run.py` has its steps; read it first.

description.py   the settings of the machine, and their checks
building.py      builds a simulation from these settings
simulation.py    runs a function on every rank, and reports how the ranks spent their time
run_state.py     `Machine`, the state that all ranks of a run share
place.py         the `Place` of a rank; memory_place.py has its services for shared memory
run.py           runs a program's workers, and collects the outcome and its metrics; timeline.py adds the timeline
follower.py      the hooks through which later layers take part in a run
clock_start.py   starts the run's clock after the set-up
lockstep.py      keeps asynchronous workers from running in lockstep
real_values.py   the real processors that compute for the ranks
deaths.py        the outcome of a run in which ranks died
restarts.py      ends a run at a fault, and continues after it
server_hosts.py  puts servers on the CPUs of hosts
averaging.py     times the all-reduce that would average the replicas
"""
