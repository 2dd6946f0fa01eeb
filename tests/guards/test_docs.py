"""The manual is short, readable as plain Markdown, and has no broken links."""

import re

import pytest

from tests.support.pages import pages
from tests.support.source import ROOT, text_files

PAGES = pages()
MANUAL = [page for page in PAGES if page.parent != ROOT]
LINK = re.compile(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)")
FENCED = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
SPHINX = re.compile(r"^\s*(```|:::)\{|\{\w+(:\w+)?\}`[^`\n]+`", re.MULTILINE)


def prose_of(page):
    return FENCED.sub("", page.read_text(encoding="utf-8"))


def anchors_in(prose):
    """Return the anchors that GitHub and MyST give to the headings."""
    headings = re.findall(r"^#+ (.+)$", prose, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def leads_somewhere(page, path, anchor):
    target = page.parent / path if path else page
    return target.exists() and (not anchor or anchor in anchors_in(prose_of(target)))


def test_links_lead_to_existing_files_and_headings():
    links = [(page, *link) for page in PAGES for link in LINK.findall(prose_of(page))]

    assert (ROOT / "README.md", "docs/admin.md", "") in links
    assert [link for link in links if not leads_somewhere(*link)] == []


@pytest.mark.parametrize(("path", "anchor"), [("nowhere.md", ""), ("index.md", "nowhere")])
def test_broken_link_is_reported(path, anchor):
    assert not leads_somewhere(ROOT / "docs" / "index.md", path, anchor)


def test_index_lists_every_page():
    index = ROOT / "docs" / "index.md"

    listed = {index.parent / path for path, _ in LINK.findall(prose_of(index))}

    assert listed == {*MANUAL} - {index, index.parent / "reference/upgrading.md"}
    assert "(reference/upgrading.md)" in prose_of(index.parent / "upgrading.md")


def test_guide_uses_the_words_of_tasks():
    words = re.compile(r"dead.letter|redriv|\bpurge\b", re.IGNORECASE)
    code_or_address = re.compile(r"`[^`\n]+`|\]\(.*?\)")
    guide = [ROOT / "README.md", *ROOT.glob("docs/*.md")]

    names = {page.name for page in guide if words.search(code_or_address.sub("", prose_of(page)))}

    assert names == {"README.md", "http.md", "messages.md"}


def test_main_pages_have_the_words_of_brokers_in_one_sentence():
    words = re.compile(
        r"dead[ -]?letter|dlq|redriv|\blease|deliver|claim|consumer|plain message|messages\.md",
        re.IGNORECASE,
    )
    names = ("tasks", "schedules", "mail", "testing", "production")
    main = [ROOT / "README.md", *(ROOT / f"docs/{name}.md" for name in names)]
    lines = [line for page in main for line in page.read_text(encoding="utf-8").splitlines()]

    (sentence,) = filter(words.search, lines)

    assert "transactional outbox" in sentence
    assert "purge" not in prose_of(ROOT / "README.md").lower()


def test_pages_need_no_sphinx():
    assert SPHINX.search("```{toctree}")
    assert SPHINX.search("See {py:func}`enqueue`.")
    assert [page.name for page in PAGES if SPHINX.search(page.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize(
    "name",
    [
        "ARCHITECTURE.md",
        *(f"django_mqlite/{app}/__init__.py" for app in ("celery", "libsql", "workflows")),
    ],
)
def test_guide_to_the_code_names_existing_files(name):
    named = re.findall(r"`(?:\.\./)?([\w/]+(?:\.py|/))`", prose_of(ROOT / name))
    files = "".join(f"{path.as_posix()}\n" for path in [*text_files(), ROOT / "schema/README.md"])

    assert named
    assert [path for path in named if f"/{path}" not in files] == []


def test_production_checklist_has_at_most_seven_steps_without_links():
    checklist = prose_of(ROOT / "docs/production.md").split("\n## ")[1]

    steps = re.findall(r"^\d+\. .*(?:\n(?: .*)?$)*", checklist, re.MULTILINE)

    assert 0 < len(steps) <= 7
    assert [step for step in steps if LINK.search(step)] == []


def test_each_release_begins_with_at_most_five_highlights():
    _, *releases = prose_of(ROOT / "CHANGELOG.md").split("\n## ")

    counts = {release.partition("\n### ")[0].count("\n- ") for release in releases}

    assert counts
    assert counts <= {1, 2, 3, 4, 5}
