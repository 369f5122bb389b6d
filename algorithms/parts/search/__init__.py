"""Hyperparameter search: the settings to try, the order of trials, and the workers that train them."""
