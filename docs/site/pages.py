"""Add what Sphinx needs and a git host does not: the navigation, the flags, a title for every page, and index.html."""

import re
import shutil

from command_reference import reference
from sphinx.application import Sphinx

BESIDE_THE_INDEX = {
    "Reference": ["docs/site/reference", "docs/site/built-in", "CHANGELOG"],
    "Contributing": ["CONTRIBUTING", "DESIGN", "scripts/README", "results/README"],
}


def navigation(index: str) -> str:
    """Return a hidden table of contents for each section of the manual's index."""
    sections = {"Overview": ["docs/README"]}
    for section in index.split("\n## ")[1:]:
        sections[section.partition("\n")[0]] = [f"docs/{page}" for page in re.findall(r"\]\((.+?)\.md\)", section)]
    for title, pages in BESIDE_THE_INDEX.items():
        sections[title] = sections.get(title, []) + pages
    trees = (["```{toctree}", f":caption: {title}", ":hidden:", "", *pages, "```"] for title, pages in sections.items())
    return "\n".join(line for tree in trees for line in tree)


def complete(app: Sphinx, page: str, source: list[str]) -> None:
    """Append the navigation and the flags. Give a title to result tables, which stay out of the navigation."""
    if page == app.config.root_doc:
        source[0] += "\n" + navigation((app.confdir.parent / "README.md").read_text())
    elif page == "docs/commands":
        source[0] += reference()
    elif page.startswith("results/"):
        app.env.metadata[page]["orphan"] = True
        if not source[0].startswith("# "):
            source[0] = f"# {page}.md\n{source[0]}"


def outdated(*_: object) -> list[str]:
    """Read the page of commands in every build, because its flags change without its file."""
    return ["docs/commands"]


def copy_home(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        shutil.copyfile(app.outdir / f"{app.config.root_doc}.html", app.outdir / "index.html")


def setup(app: Sphinx) -> None:
    app.connect("source-read", complete)
    app.connect("env-get-outdated", outdated)
    app.connect("build-finished", copy_home)
