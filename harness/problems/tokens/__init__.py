"""What language models share: the loss of the next token, and the layers of the built-in transformer."""
