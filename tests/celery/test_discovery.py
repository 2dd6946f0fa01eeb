"""The discovery of a project's Celery app and tasks, and Celery's own command line."""

import os
import subprocess
import sys
from textwrap import dedent

import pytest

from tests.support.waiting import PATIENCE
from tests.support.workers import ROOT

pytestmark = pytest.mark.sqlite_only("the project has its own databases")

FILES = {
    "mysite/__init__.py": "",
    "mysite/settings.py": """
        SECRET_KEY = "not a secret"
        INSTALLED_APPS = ["django_mqlite", "django_mqlite.celery", "shop"]
        DATABASES = {
            name: {"ENGINE": "django_mqlite.sqlite3", "NAME": f"{name}.sqlite3"}
            for name in ("default", "queue")
        }
        DATABASE_ROUTERS = ["django_mqlite.routers.MqliteRouter"]
        MQLITE = {"DATABASE": "queue"}
        CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "mqlite://"
        CELERY_IMPORTS = ["imported"]
        CELERY_TASK_ROUTES = {"shop.*": {"queue": "shop"}}
    """,
    "mysite/celery.py": """
        from celery import Celery

        app = Celery("mysite", include=["included"])
        app.config_from_object("django.conf:settings", namespace="CELERY")
        app.autodiscover_tasks(["library"], related_name="jobs")

        @app.on_after_configure.connect
        def configured(sender, **_):
            sender.conf.task_default_queue = "configured"
    """,
    "shop/__init__.py": "",
    "shop/tasks.py": """
        from mysite.celery import app

        @app.task
        def name():
            return __name__

        @app.on_after_finalize.connect
        def finalized(sender, **_):
            sender.add_periodic_task(3600, name.s(), queue="finalized")
    """,
    "library/__init__.py": "",
    **dict.fromkeys(
        ["imported.py", "included.py", "library/jobs.py"],
        """
        from celery import shared_task

        @shared_task
        def name():
            return __name__
        """,
    ),
}


@pytest.fixture
def run(subprocesses, tmp_path):
    """Run Python in a project whose __init__.py does not import its Celery app."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(dedent(text))

    def run(*arguments, code=0):
        variables = {"DJANGO_SETTINGS_MODULE": "mysite.settings", "PYTHONPATH": str(ROOT)}
        process = subprocess.run(
            [sys.executable, *arguments],
            cwd=tmp_path,
            env={**os.environ, **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert process.returncode == code, process.stdout
        return process.stdout

    return run


def script(text):
    start = "import django; django.setup(); from django.core.management import call_command\n"
    return "-c", start + dedent(text)


MIGRATE = "call_command('migrate', database='queue', verbosity=0)"
MODULES = ["shop.tasks", "imported", "included", "library.jobs"]


def test_worker_finds_every_task_and_logs_a_broken_module(run, tmp_path):
    (tmp_path / "imported_badly.py").write_text("raise KeyError('at import')")
    with (tmp_path / "mysite/settings.py").open("a") as settings:
        settings.write("CELERY_IMPORTS.insert(0, 'imported_badly')")
    send = f"""
        {MIGRATE}
        from celery import current_app
        from django_mqlite.models import Queue
        print(sorted(Queue.objects.values_list("name", flat=True)))
        for module in {MODULES}:
            current_app.send_task(module + ".name", task_id=module)
    """
    read = f"""
        from mysite.celery import app
        print([app.AsyncResult(module).result for module in {MODULES}])
    """

    assert "['configured', 'finalized', 'shop']" in run(*script(send))
    log = run("-m", "django", "runworker", "--burst")

    assert "imported_badly.py" in log
    assert "KeyError: 'at import'" in log
    assert str(MODULES) in run(*script(read))


@pytest.mark.exhaustive
def test_celerys_worker_refuses_an_option_by_name(run):
    log = run("-m", "celery", "-A", "mysite.celery", "worker", "-c", "300", code=1)

    assert "--concurrency 300 is not supported with mqlite://: use 1 to 256" in log


@pytest.mark.exhaustive
def test_celerys_beat_sends_its_tasks(run, tmp_path):
    with (tmp_path / "shop/tasks.py").open("a") as tasks:
        tasks.write(
            dedent("""
                import os
                from celery.signals import after_task_publish

                app.conf.beat_schedule = {"often": {"task": "shop.tasks.name", "schedule": 0.1}}
                after_task_publish.connect(lambda **_: os._exit(7), weak=False)
            """)
        )
    with (tmp_path / "mysite/settings.py").open("a") as settings:
        settings.write("CELERY_BEAT_SCHEDULER = 'celery.beat.Scheduler'")
    run(*script(MIGRATE))

    run("-m", "celery", "-A", "mysite.celery", "beat", code=7)

    count = "from django_mqlite.models import Message; print(Message.objects.get().subject)"
    assert "shop.tasks.name" in run(*script(count))
