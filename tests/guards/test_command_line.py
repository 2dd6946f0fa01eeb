"""The docs have every command, option and code of `why`; --help has every option."""

import re
import shlex
from argparse import ArgumentParser

import pytest
from django.core.management import load_command_class

from django_mqlite.management.cli import GROUPS, SUBCOMMANDS
from django_mqlite.management.cli.help_texts import DETAILS
from tests.support.pages import pages
from tests.support.source import PACKAGE, ROOT

PAGE = (ROOT / "docs" / "reference/commands.md").read_text(encoding="utf-8")
MENTIONED = re.compile(r"`manage\.py (runworker|runreaper|mqlite)\b([^`]*)`")
LISTED = sorted(SUBCOMMANDS.keys() - {"redrive"})  # an alias, which the end of the help names
OPTION = re.compile(r"--[a-z][a-z-]*")
CODE = re.compile(r'(?:explanation_of\(\s*\w+,\s*|code ?= ?|code, text = )"(\w+)"')


def help_of(name: str) -> str:
    """Return the output of `manage.py mqlite NAME --help`."""
    parser = load_command_class("django_mqlite", "mqlite").create_parser("manage.py", "mqlite")
    (subparsers,) = (action for action in parser._actions if action.dest == "subcommand")
    return subparsers.choices[name].format_help()


def rows_of_commands() -> list[tuple[str, str]]:
    """Return each command in the tables of the page, with the text of its row."""
    tables = PAGE.partition("## Inspect")[2].partition("## Scripting")[0]
    rows = re.findall(r"^\| (`[^|]+)(.*)$", tables, re.MULTILINE)
    return [(name, rest) for cell, rest in rows for name in re.findall(r"`([a-z-]+)[ `]", cell)]


def test_tables_in_the_docs_have_each_subcommand_once():
    assert sorted(name for name, _ in rows_of_commands()) == sorted(SUBCOMMANDS)


@pytest.mark.parametrize("name", [name for name in SUBCOMMANDS if name != "worker"])
def test_row_of_a_subcommand_has_exactly_its_options(name):
    parser = ArgumentParser()
    SUBCOMMANDS[name].add_arguments(parser)
    filters = PAGE.partition("## Select calls")[2].partition("## Inspect")[0]
    row = dict(rows_of_commands())[name].replace("| filters", filters)
    options = {option for action in parser._actions for option in action.option_strings}

    assert set(OPTION.findall(row)) == options - {"--yes", "-h", "--help", "--dead"}


@pytest.mark.parametrize("name", SUBCOMMANDS)
def test_help_of_a_subcommand_lists_each_option(name):
    parser = ArgumentParser()
    SUBCOMMANDS[name].add_arguments(parser)
    options = re.findall(r"(--[a-z-]+)", parser.format_usage())

    listed = re.findall(r"^  (--[a-z-]+)", help_of(name), re.MULTILINE)

    assert [option for option in options if option not in listed] == []


@pytest.mark.parametrize("name", DETAILS)
def test_details_are_in_the_help_and_name_existing_options(name):
    details = " ".join(DETAILS[name].split())

    assert details in " ".join(help_of(name).split())
    assert unknown_options("mqlite", f" {name} {details}") == set()


@pytest.mark.parametrize("name", SUBCOMMANDS)
def test_example_of_a_subcommand_is_valid(name):
    example = SUBCOMMANDS[name].example
    program, subcommand, *arguments = shlex.split(example)
    parser = ArgumentParser()
    SUBCOMMANDS[name].add_arguments(parser)

    assert (program, subcommand) == ("mqlite", name)
    parser.parse_args(arguments)


@pytest.mark.parametrize("name", SUBCOMMANDS)
def test_subcommand_and_its_arguments_have_a_help_text(name):
    parser = ArgumentParser()
    SUBCOMMANDS[name].add_arguments(parser)

    assert SUBCOMMANDS[name].help.endswith(".")
    assert [action.dest for action in parser._actions if not action.help] == []


def test_each_subcommand_is_in_one_group_of_the_help():
    assert sorted(name for names in GROUPS.values() for name in names) == LISTED


def test_help_lists_the_commands_by_group(monkeypatch):
    for columns in (80, 40):
        monkeypatch.setenv("COLUMNS", str(columns))
        parser = load_command_class("django_mqlite", "mqlite").create_parser("manage.py", "mqlite")
        lines = parser.description.splitlines()

        assert [line for line in GROUPS if f"{line}:" not in lines] == []
        assert [name for name in LISTED if not has_line(lines, f"  {name} ")] == []
        assert max(map(len, lines)) <= columns
        assert parser.description in parser.format_help()


def test_help_of_a_subcommand_ends_with_its_example_on_one_line():
    for name, subcommand in SUBCOMMANDS.items():
        *_, heading, example = help_of(name).splitlines()

        assert heading == "example:"
        assert example == f"  manage.py {subcommand.example}"


def has_line(lines: list[str], beginning: str) -> bool:
    return any(line.startswith(beginning) for line in lines)


def test_reaper_is_in_the_docs_with_each_option():
    parser = ArgumentParser()
    load_command_class("django_mqlite", "runreaper").add_arguments(parser)
    options = set(re.findall(r"(--[a-z-]+)", parser.format_usage()))
    page = (ROOT / "docs" / "reference/workers.md").read_text(encoding="utf-8")

    assert "--database" in options
    assert {option for option in options if f"`{option}" not in page} == set()


def test_commands_on_a_page_exist_with_their_options():
    mentions = [
        (page.relative_to(ROOT), command, arguments)
        for page in pages()
        for command, arguments in MENTIONED.findall(
            page.read_text(encoding="utf-8").replace("\n", " ")
        )
    ]

    assert len(mentions) > 10
    assert [mention for mention in mentions if unknown_options(*mention[1:])] == []


def test_unknown_option_on_a_page_is_reported():
    (mention,) = MENTIONED.findall("`manage.py runworker --thread 4`")

    assert mention == ("runworker", " --thread 4")
    assert unknown_options(*mention) == {"--thread"}


def unknown_options(command: str, arguments: str) -> set[str]:
    parser = ArgumentParser()
    if command != "mqlite":
        load_command_class("django_mqlite", command).add_arguments(parser)
    elif subcommand := re.match(r" ([a-z][a-z-]*)", arguments):
        SUBCOMMANDS[subcommand[1]].add_arguments(parser)
    known = {*re.findall(r"--[a-z-]+", parser.format_usage()), "--json", "--database"}
    return set(re.findall(r"--[a-z-]+", arguments)) - known


def test_codes_of_why_are_in_the_docs():
    files = (PACKAGE / "monitoring/inspection/explain").glob("*.py")
    of_core = "".join(file.read_text(encoding="utf-8") for file in files)
    codes = set(CODE.findall(of_core))
    codes |= set(re.findall(r'Reason\(\s*"(\w+)"', of_core))
    of_runs = (PACKAGE / "workflows" / "display" / "explain.py").read_text(encoding="utf-8")
    codes |= set(re.findall(r'(?:return|code =) "(\w+)"', of_runs))
    _, _, section = PAGE.partition("### The codes")
    table, _, _ = section.partition("\n## ")
    rows = re.findall(r"^\| ((?:`\w+`(?:, )?)+) \|", table, re.MULTILINE)
    named = {code for row in rows for code in re.findall(r"`(\w+)`", row)} - {"code"}

    assert len(codes) >= 16
    assert codes == named
