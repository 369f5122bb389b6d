"""Tools for torch that all later layers use. They know nothing about virtual time.

operators.py   groups operators by what they do
table_rows.py  finds the operators that touch only some rows of a table
replaced.py    replaces functions and classes of a module for some threads
compiling.py   compiles C++ files against the installed torch
"""
