"""Turns a setup into the `Program` that the hardware executes in step 4. `making.py` joins the decisions."""
