"""Code without a successor, which keeps programs for earlier versions working. `harness/moved.py` leads to it."""
