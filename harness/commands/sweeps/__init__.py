"""Many runs by one command: what `python run.py -m` does around each of them."""
