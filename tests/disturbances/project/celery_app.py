"""The argument of `celery -A`. The tasks can be imported only after Django is set up."""

from importlib import import_module

import django

django.setup()
app = import_module(f"{__package__}.tasks").app
