"""Parameter servers, and the messages of all servers."""
