"""Build the manual as a website: `make docs`. The pages are plain Markdown, without directives."""

import re

from sphinx.application import Sphinx

import django_mqlite

project = "django-mqlite"
author = "the django-mqlite authors"
project_copyright = author
version = release = django_mqlite.__version__

extensions = ["myst_parser"]
myst_heading_anchors = 3
smartquotes = False  # keep the quotes of SQL and shell commands

html_theme = "furo"
html_title = f"django-mqlite {release}"
html_copy_source = False
html_show_sphinx = False
html_theme_options = {"navigation_with_keys": True}

linkcheck_timeout = 20
linkcheck_ignore = [r"http://(127\.0\.0\.1|localhost)"]


def add_navigation(app: Sphinx, name: str, source: list[str]) -> None:
    """Turn each list of pages in index.md into a section of the sidebar."""
    if name == "upgrading":  # the index leaves out its subpage
        source[0] += "\n```{toctree}\n:hidden:\n\nreference/upgrading\n```\n"
    if name != "index":
        return
    introduction, *parts = re.split(r"^(?=## )", source[0], flags=re.MULTILINE)
    for part in parts:
        caption = part.partition("\n")[0].removeprefix("## ")
        pages = "\n".join(re.findall(r"\]\(([\w/-]+)\.md\)", part))
        introduction += f"```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n\n"
    source[0] = introduction + "".join(parts)


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_navigation)
