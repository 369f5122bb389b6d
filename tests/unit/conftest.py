"""A quick test in this folder starts no Python process, which would take seconds. tests/integration has such tests."""

import os
import subprocess
import sys
from multiprocessing.process import BaseProcess

import commands
import pytest
from slow_marker import is_quick


@pytest.fixture(autouse=True)
def starts_no_python(request):
    started = []

    def watch(owner, name, is_python=lambda *arguments, **options: True):
        def start(*arguments, **options):
            if is_python(*arguments, **options):
                started.append(f"{owner.__name__}.{name}")
            return original(*arguments, **options)

        original = getattr(owner, name)
        patches.setattr(owner, name, start)

    def runs_python(process, args, *others, **options):
        return isinstance(process, commands.Python) or args[0] == sys.executable

    with pytest.MonkeyPatch.context() as patches:
        watch(os, "fork")
        watch(BaseProcess, "start")
        watch(subprocess.Popen, "__init__", runs_python)
        yield
    assert not (started and is_quick(request.node)), f"the test calls {started[0]}: move it to tests/integration"
