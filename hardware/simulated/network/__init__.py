"""The simulated network: topologies, the plans of collectives, and the transfers that carry them out.

base.py        the interface of topologies; topologies.py, ethernet.py and server_hosts.py implement it
protocol.py    a library such as NCCL, which chooses one of the plans in algorithms.py for a collective
plans.py       who sends how many bytes to whom; chains.py, trees.py, rails.py and hierarchy.py have further plans
measured.py    plans that take a measured time, which nccl_tests.py reads
links.py       carries plans over the links, and reports when each rank's transfers end
program.py     a plan with its routes, for solver.py, which shares the links among transfers, on arrays.py
"""
