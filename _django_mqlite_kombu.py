"""Make `mqlite://` known to Kombu in a program that has imported nothing of django-mqlite.

Kombu has no entry point for transports, so it loads this module through the one for serializers.
That happens in every program of the environment that uses Celery. The module is therefore outside
the package, which is imported only when the URL is used.
"""

from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES["mqlite"] = "django_mqlite.celery.plugin:Transport"

NO_SERIALIZER = (None, None, "application/vnd.django-mqlite.unused")
"""The encoder, the decoder and the content type that the entry point must name."""
