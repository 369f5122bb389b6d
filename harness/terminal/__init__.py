"""What is printed: the console, progress bars, the summary of a run, and commands as the user types them."""
