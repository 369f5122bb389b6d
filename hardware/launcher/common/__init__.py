"""What real and simulated runs of a user's own script have in common.

options.py       what to run, and how torchrun would
script.py        runs the script in a rank, and explains how it ended
role.py          tells a script that starts its own ranks from a rank; waiting.py notices that it waits for others
spawning.py      takes over the calls by which it starts processes
launchers.py     recognises the launchers of other packages
steps.py         counts its steps; updates.py finds those of a script without an optimizer
wandb_calls.py   reads what it logs to W&B, and marks its W&B runs
attempt.py       what the ranks have recorded between two restarts
output.py        shows what ranks print
guard.py         leaves no process behind
memory_guard.py  ends ranks that outgrow this machine
"""
