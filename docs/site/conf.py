"""Sphinx's settings for `make docs`. The source folder is the whole checkout, so relative links keep their meaning."""

import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
sys.path[:0] = [str(ROOT), str(ROOT / "docs/site"), str(ROOT / "scripts")]

project = html_title = "distsgd"
extensions = ["myst_parser", "sphinx.ext.autodoc", "pages", "linked_files", "docstrings"]

root_doc = "README"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "DESIGN.md", "*/**.md", "docs/site/*.rst"]
# Sphinx walks every folder that is not excluded, and follows symlinks.
exclude_patterns = [path.name for path in ROOT.glob("*/") if path.name not in ("docs", "results", "scripts")]
exclude_patterns += ["results/runs", "results/reports", "results/figures", "results/trackio", "**/.*"]

myst_heading_anchors = 6
suppress_warnings = ["myst.header"]  # a git host lets a page skip a heading level
smartquotes = False  # they would turn --flag into a dash
highlight_language = "text"

default_role = "literal"  # `x` in a docstring is code
autodoc_inherit_docstrings = False  # torch's do not describe our optimizer
autodoc_member_order = "bysource"
autodoc_mock_imports = ["accelerate", "lightning", "transformers"]  # slow to import
autodoc_preserve_defaults = True  # a repr may hold a memory address
maximum_signature_line_length = 90
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_static_path = html_css_files = ["site.css"]
html_copy_source = html_show_copyright = html_use_index = html_domain_indices = False
