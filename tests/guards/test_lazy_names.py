"""The names that are loaded on first use are exported."""

import pytest

from django_mqlite import admin, types
from django_mqlite.admin import pages, routes
from django_mqlite.admin.messages.actions import MESSAGE_ACTIONS
from django_mqlite.types import outcomes, reports

pytestmark = pytest.mark.sample


@pytest.mark.parametrize(
    ("package", "module"), [(types, outcomes), (types, reports), (admin, pages)]
)
def test_package_exports_every_class_of_its_lazy_module(package, module):
    classes = {
        name: value
        for name, value in vars(module).items()
        if isinstance(value, type) and value.__module__.startswith(package.__name__)
    }
    imported = {}

    exec(f"from {package.__name__} import *", imported)

    assert classes
    assert classes.items() <= imported.items()
    assert classes.keys() <= set(dir(package))


def test_each_action_of_a_message_has_a_route():
    assert tuple(MESSAGE_ACTIONS) == routes.ACTIONS
