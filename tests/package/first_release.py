"""Rewrite the repository for its first release on PyPI, and delete this script and its tests."""

import argparse
import re
import sys
from pathlib import Path

from tests.support.source import ROOT

from .prepare_release import check_checkout, dated_changelog, git, write

ADDRESS = re.compile(r"https://github\.com/([A-Za-z0-9-]+)/([\w.-]+?)(?:\.git)?/?", re.ASCII)
UNPUBLISHED = re.compile(r"^<!-- unpublished -->\n.*?^<!-- end -->\n\n?", re.MULTILINE | re.DOTALL)
"""A passage of Markdown that is true only until the first release."""

OWN_FILES = ("tests/package/first_release.py", "tests/package/test_first_release.py")


def addresses(url: str) -> tuple[str, str]:
    """Return the URL of the repository, and that of its site on GitHub Pages."""
    if not (match := ADDRESS.fullmatch(url)):
        sys.exit(f"{url!r} is not a repository on GitHub: use https://github.com/OWNER/NAME.")
    owner, name = match.groups()
    host = f"{owner.lower()}.github.io"
    folder = "" if name.lower() == host else f"{name}/"
    return f"https://github.com/{owner}/{name}", f"https://{host}/{folder}"


def check_origin(source: Path, repository: str) -> None:
    """Exit if the remote `origin` is another repository on GitHub, as after a typing error."""
    origin = git(source, "config", "remote.origin.url")
    if match := re.search(r"github\.com(?::\d+/|[:/])([^/]+/[^/]+?)(?:\.git)?/?$", origin):
        expected = f"https://github.com/{match[1]}"
        if expected.lower() != repository.lower():
            sys.exit(f"The remote `origin` is {expected}, not {repository}. Nothing was changed.")


def replacements(repository: str, manual: str) -> list[tuple[str, str, str]]:
    """Return each file's name, with a text in it and the text that replaces it."""
    changelog = f"{repository}/blob/main/CHANGELOG.md"
    extras = "[project.optional-dependencies]"
    urls = (
        f'[project.urls]\nDocumentation = "{manual}"\nSource = "{repository}"\n'
        f'Issues = "{repository}/issues"\nChangelog = "{changelog}"\n\n'
    )
    demo = "To run `make demo`, `make serve` or `make test`, see [Contributing](CONTRIBUTING.md)."
    report = "private vulnerability report"
    return [
        ("pyproject.toml", extras, urls + extras),
        ("README.md", "](docs/index.md)", f"]({manual})"),
        ("README.md", "MIT license.", f"{demo}\n\nMIT license."),
        ("SECURITY.md", report, f"[{report}]({repository}/security/advisories/new)"),
        ("django_mqlite/utils/extras.py", "/path/to/clone", "django-mqlite"),
        ("docs/index.md", "\ndjango-mqlite is", f"\n[django-mqlite]({repository}) is"),
        ("docs/installation.md", "git+URL@", f"git+{repository}@"),
        ("docs/upgrading.md", "`CHANGELOG.md`", f"[`CHANGELOG.md`]({changelog})"),
        ("docs/reference/checks.md", "`schema/`", f"[`schema/`]({repository}/tree/main/schema)"),
    ]


def published_texts(source: Path, repository: str, manual: str) -> dict[str, str]:
    """Return the new text of each file that changes; exit if an expected text is missing."""
    texts = {"CHANGELOG.md": dated_changelog(source)}
    for name, old, new in replacements(repository, manual):
        if old not in (text := texts.get(name) or (source / name).read_text("utf-8")):
            sys.exit(f"{name} no longer contains {old!r}, so nothing was changed.")
        texts[name] = text.replace(old, new)
    for page in [*source.glob("*.md"), *source.glob("docs/**/*.md")]:
        name = page.relative_to(source).as_posix()
        text = texts.get(name) or page.read_text("utf-8")
        published = UNPUBLISHED.sub("", text).replace("/path/to/clone", "django-mqlite")
        if published != text:
            texts[name] = published
    return texts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="the repository, as https://github.com/OWNER/NAME")
    repository, manual = addresses(parser.parse_args().url)
    check_checkout(ROOT)
    check_origin(ROOT, repository)
    texts = published_texts(ROOT, repository, manual)
    for name in OWN_FILES:
        (ROOT / name).unlink()
        print("Deleted", name)
    write(ROOT, dict(sorted(texts.items())))


if __name__ == "__main__":
    main()
