"""What messages name. Tests ask for that and not for the wording."""


def lacks(message, *names):
    """The names that a message, or that of an error, does not have."""
    return [name for name in names if str(name) not in str(message)]
