"""Collect what a rank's process could not time as a real machine would, for the report of the run."""

_sentences: dict[str, None] = {}  # a set that keeps its order


def note(sentence: str) -> None:
    """Add a sentence to the report, once."""
    _sentences[sentence] = None


def notes() -> list[str]:
    """Return all sentences so far."""
    return list(_sentences)
