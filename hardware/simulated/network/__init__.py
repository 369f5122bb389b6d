"""The simulated network: topologies, the plans of collectives, and the transfers that carry them out.

A `Network` describes a topology, and its `Wires` are the directed links and the routes over them. A `Protocol` turns a
collective into a `Plan`: a list of *steps*, each with the *transfers* that begin together. A `TransferProgram` is a
plan with its routes. A *job* is one execution of it, in which each rank has a *slot* in the solver's arrays.

None of the five classes changes during a run. `SharedLinks` has all that does: the jobs in flight, and the
`NetworkState` with each transfer's progress and each link's traffic. The solver's functions only work on that state.

base.py      the interface of topologies; topologies.py, ethernet.py and server_hosts.py implement it
graphs.py    finds the routes through any graph
protocol.py  the interface of a library, which chooses a plan of algorithms.py; gloo.py and nccl.py implement it
plans.py     the bytes that each rank sends to each other; chains.py, trees.py, rails.py and hierarchy.py add more
measured.py  plans that take a measured time, which nccl_tests.py reads
links.py     carries plans over the links, and reports when each rank's transfers end
program.py   a plan with its routes, in the form that the solver reads
solver.py    shares the links among the transfers, whose state is in arrays.py
"""
