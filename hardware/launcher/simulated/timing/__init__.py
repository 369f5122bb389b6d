"""What takes time in a user's script, beyond the prices of operators, and notes on what could not be timed."""
