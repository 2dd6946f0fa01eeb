"""The separation of tenants, in process. tests/neighbors has the real django-tenants."""
