"""Run a management command as on another machine; see tests/support/machines.py."""

import django
from django.core.management import execute_from_command_line

from tests.support.machines import be_on_machine

if __name__ == "__main__":
    django.setup()
    be_on_machine()
    execute_from_command_line()
