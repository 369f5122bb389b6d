"""With this folder on PYTHONPATH, every Python process has the stand-in device."""

import stand_in_device  # noqa: F401
