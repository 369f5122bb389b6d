"""Code without a successor, which keeps programs for earlier versions working. `moved.py` leads to it."""
