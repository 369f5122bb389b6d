"""Receives the calls that a user's code makes to wandb.

routing    sends each call to the current receiver
receivers  record, discard or refuse what is logged
stand_in   takes the place of `wandb.run`
"""
