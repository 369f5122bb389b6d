"""Sphinx's settings for `make docs`, which builds build/site from the project's Markdown files.

The pages have no markup of Sphinx, so that they read as well on a git host. `manual.py` adds the navigation, and
`generated.py` the help of commands, settings and public names. The YAML file of each option counts as a page too, whose
text `option_pages.py` writes. So a link to such a file leads to that page.
"""

import sys
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parent), str(Path(__file__).parents[2])]

from harness.settings.folders import GROUPS  # noqa: E402 - it needs the path above

project = html_title = "Twinclock"
extensions = ["myst_parser", "sphinx.ext.autodoc", "manual"]
root_doc = "README"
source_suffix = {".md": "markdown", ".yaml": "markdown"}
include_patterns = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "tests/README.md"]
include_patterns += ["docs/**.md", "experiments/**.md"]
include_patterns += [f"conf/{group}/*.yaml" for group in GROUPS]
exclude_patterns = [".*", "build", "runs", "tests/*/*", "**/runs"]

myst_heading_anchors = 4  # the same anchors as on git hosts
smartquotes = False  # they would turn the two hyphens of a flag into a dash
highlight_language = "text"
suppress_warnings = ["docutils", "misc.highlighting_failure"]  # docstrings are not written for docutils

default_role = "code"  # `name` in a docstring
add_module_names = False
autodoc_member_order = "bysource"
autodoc_typehints = "none"  # the types of settings would be spelled out with their rules
autodoc_preserve_defaults = True
python_maximum_signature_line_length = 90
toc_object_entries_show_parents = "hide"

html_theme = "furo"  # it loads nothing from other hosts
html_static_path = ["style.css"]
html_css_files = ["style.css"]
html_copy_source = html_show_copyright = html_domain_indices = False
