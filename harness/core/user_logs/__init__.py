"""Keeps what a user's metrics pass to `wandb.log`, wherever they are evaluated.

logged.py       writes it into the run's folder
wandb_media.py  converts W&B's pictures, figures and tables to files
"""
