"""Objects that a problem's YAML file names by `_target_`: `targets` builds them, and `metrics` evaluates with them."""
