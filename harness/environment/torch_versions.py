"""The versions of torch that Twinclock was tested with, and the note for users of other versions."""

from importlib.metadata import version

TRIED = ("2.13", "2.14", "2.15", "2.16")
REMEDY = f"run `pip install 'torch=={TRIED[-1]}.*'`"


def is_tried() -> bool:
    """Return whether the installed version of torch is one of `TRIED`."""
    return ".".join(version("torch").split(".")[:2]) in TRIED


def notes() -> list[str]:
    """Return a note if the installed version of torch was not tried."""
    if is_tried():
        return []
    return [f"torch {version('torch')} was not tried, only {TRIED[0]} to {TRIED[-1]}: if something fails, {REMEDY}"]
