"""The state that training changes: parameters, buffers, attributes of modules and random streams, and its files."""
