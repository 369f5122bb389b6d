"""Run a user's own script on this machine under torchrun, and measure it.

run.py          starts torchrun, and watches it
rank.py         is what torchrun starts: it runs the script, and records
spawns.py       lets the ranks that the script starts itself record too
collectives.py  records the operations of the script's own process groups
files.py        the files through which ranks report, and the attempts that follow from them
"""
