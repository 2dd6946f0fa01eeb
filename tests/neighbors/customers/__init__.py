"""The app with the tenants of django-tenants."""
