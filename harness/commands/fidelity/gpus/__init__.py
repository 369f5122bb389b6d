"""`twinclock fidelity hardware=gpus`: do this machine's GPUs compute what its CPU does, in the predicted time?

cases.py     the cases, and the settings that a user adds
machine.py   the GPUs that are here, and their simulated twin
isolated.py  runs one command, which may fail or hang
checking.py  the runs of a case, and their comparison
report.py    the report, without the names of the user and the host
command.py   runs all cases, and writes the report
"""
