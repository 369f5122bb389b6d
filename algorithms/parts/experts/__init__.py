"""Expert parallelism: workers divide each layer's experts, and send tokens to the experts that a router chooses."""
