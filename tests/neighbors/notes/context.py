"""A cache and middleware that a project with tenants may have."""

from contextlib import nullcontext

from django.core.cache.backends.locmem import LocMemCache
from django_tenants.utils import schema_context


class NativeCache(LocMemCache):
    """A backend that makes its keys in the event loop, as those with an async client do."""

    async def aget(self, *args, **kwargs):
        return self.get(*args, **kwargs)


class AsyncSafeMiddleware:
    async_safe = True

    def around_delivery(self, message):
        return nullcontext()


class QueryingMiddleware:
    def around_delivery(self, message):
        with schema_context("public"):
            return nullcontext(type(message).objects.exists())
