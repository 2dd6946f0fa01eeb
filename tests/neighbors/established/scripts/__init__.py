"""Scripts for django-extensions' `runscript`."""
