"""The private APIs that tenants/ uses. tests/neighbors has those of django-tenants."""

from copy import copy

from django.contrib.contenttypes.models import ContentType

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
