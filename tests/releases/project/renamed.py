"""A task that a later version of the project has renamed and moved."""

from django_mqlite import task
from tests.releases.project.flows import note


@task(queue_name="later", unique=True, former_names=["before_rename.greet"])
def welcome(name):
    return note(f"welcome {name}")
