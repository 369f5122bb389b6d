"""The clients of federated learning, and the messages between clients and their server."""
