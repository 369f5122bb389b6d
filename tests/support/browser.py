"""Finds the browser that draws pages in tests, and starts it without a window."""

import os
import shutil

import pytest

NAMES = ("chromium", "google-chrome")
FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)


@pytest.fixture
def browser(tmp_path_factory):
    """The first words of a command that opens a page in a browser with an empty profile.

    Add further flags and the page, such as `[*browser, "--dump-dom", page.as_uri()]`.
    """
    found = next(filter(None, map(shutil.which, NAMES)), None)
    if found is None:
        pytest.skip(f"needs a browser: none of {', '.join(NAMES)} is on PATH")
    as_root = ["--no-sandbox"] if os.geteuid() == 0 else []  # Chromium's sandbox refuses to be started by root
    return [found, *FLAGS, *as_root, f"--user-data-dir={tmp_path_factory.mktemp('profile')}"]
