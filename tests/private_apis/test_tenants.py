"""The private APIs that tenants/ uses. tests/neighbors has those of django-tenants."""

import asyncio
from copy import copy
from types import SimpleNamespace

from django.contrib.contenttypes.models import ContentType
from django.db.utils import ConnectionHandler

# tenants/content_types.py


def test_copies_of_the_content_type_manager_share_one_cache():
    managers = [*ContentType._meta.local_managers, ContentType.objects.db_manager("other")]

    assert all(vars(m)["_cache"] is vars(ContentType.objects)["_cache"] for m in managers)


def test_content_type_manager_needs_only_three_methods_of_its_cache(db, django_assert_num_queries):
    entries = {}

    class Cache:
        __getitem__, setdefault, clear = entries.__getitem__, entries.setdefault, entries.clear

    manager = copy(ContentType.objects)
    manager._cache = Cache()
    own = manager.get_for_model(ContentType)

    with django_assert_num_queries(0):
        assert manager.get_for_models(ContentType) == {ContentType: own}
        assert manager.get_for_id(own.pk) is manager.get_by_natural_key(*own.natural_key()) is own
    assert list(entries) == ["default"]
    manager.clear_cache()
    assert not entries


# tenants/event_loops.py


def test_connections_keeps_its_wrappers_as_attributes_of_connections():
    connections = ConnectionHandler({})
    assert "_connections" in vars(connections)
    connections._connections = storage = SimpleNamespace()

    assert connections["default"] is storage.default is connections["default"]


def test_event_loop_has_another_wrapper_than_its_thread():
    connections = ConnectionHandler({})

    async def wrapper():
        return connections["default"]

    assert asyncio.run(wrapper()) is not connections["default"]
