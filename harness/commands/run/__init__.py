"""The command `twinclock run`, or `python run.py`. Nothing here imports torch before `--help` is answered."""
