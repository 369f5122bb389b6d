"""The engine that runs simulated ranks in turn, and advances virtual time while they wait.

engine.py       passes the turn from one activity to the next; read it first
activity.py     the threads of ranks, and the signals that they wait for
turns.py        barriers and locks in virtual time
pause.py        pauses the ranks while the runner evaluates
code_place.py   finds the line of the user's code for error messages
environment.py  SimPy's environment
own_process.py  the settings of this process that a simulation changes
timekeeper.py   the part of the engine's interface that devices use
"""
