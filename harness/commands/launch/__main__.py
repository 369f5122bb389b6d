"""Run your own script for torchrun: twinclock launch --hardware sim_dgx --num-workers 8 train.py."""

from harness.commands.launch.command import command_line

if __name__ == "__main__":
    command_line()
