"""A second Celery app with the same broker."""

from celery import Celery, current_app

app = Celery("second", set_as_current=False)
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.task_default_queue = "second"


@app.task(bind=True)
def name_apps(self):
    return [self.app.main, current_app.main]
