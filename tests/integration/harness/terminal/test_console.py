import subprocess
import sys

import pytest

from harness.errors import UserError
from harness.terminal.console import status_of


@pytest.mark.parametrize(("error", "status"), [(UserError("mind the gap"), 1), (KeyboardInterrupt(), 130)])
def test_a_mistake_and_an_interrupt_have_a_status_and_no_traceback(error, status, capsys):
    def command():
        raise error

    assert status_of(command) == status
    assert capsys.readouterr().err.strip() == (f"error: {error}" if str(error) else "interrupted")


def test_a_closed_output_pipe_is_not_an_error():
    program = (
        "import sys; from harness.terminal.console import status_of;"
        " sys.exit(status_of(lambda: print('word\\n' * 99999) or 0))"
    )
    piped = f'{sys.executable} -c "{program}" | head -1'
    done = subprocess.run(piped, shell=True, capture_output=True, text=True, check=True, timeout=60)
    assert (done.stdout, done.stderr) == ("word\n", "")
