"""Parameter servers, and the messaging that all kinds of servers use."""
