"""Keep the work of tenants apart. `middleware.py` has the middleware for django-tenants."""
