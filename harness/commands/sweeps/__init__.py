"""Many runs by one command: what `twinclock run -m` does around each of them."""
