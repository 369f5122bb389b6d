"""An error in a user's code becomes one sentence with its real cause."""

import pytest

from harness.errors import UserError
from harness.problems.named.targets import reported


def test_a_lazy_import_that_fails_names_the_missing_module():
    script = compile("lazy import missing_library\nmissing_library.Net()", "mine.py", "exec")
    with pytest.raises(UserError, match=r"mine\.py line 2: No module named 'missing_library'"), reported("no", "fix"):
        exec(script, {"__name__": "mine"})
