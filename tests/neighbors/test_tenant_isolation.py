"""With django-tenants as its tutorial sets it up, a tenant sees and changes only its own work.

All cases share one project. Each runs a function of isolation/checks/ in it.
"""

import ast
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.neighbors.conftest import empty_project, end
from tests.neighbors.isolation.recipes import ADDITIONS, FILES, PAGES, app_of, source_of
from tests.support.pages import block_of, blocks_of, calls_of
from tests.support.source import ROOT, tree_of
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [
    pytest.mark.postgresql_only("tenants are schemas"),
    pytest.mark.xdist_group("tenant-isolation"),
]

CHECKS = Path(__file__).parent / "isolation" / "checks"
SERVE = "from tests.neighbors.isolation.runner import serve; serve()"

SETTINGS = """
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
SHARED_APPS = ["django_tenants", "tests.neighbors.customers", *INSTALLED_APPS]
SHARED_APPS += ["django_mqlite.workflows"]
TENANT_APPS = [f"django.contrib.{app}" for app in ("contenttypes", "auth", "admin", "sessions")]
TENANT_APPS += ["tests.neighbors.shop", "tests.neighbors.isolation"]
TENANT_APPS += ["calls_shop", "webhooks_shop", "schedules_shop"]
INSTALLED_APPS = SHARED_APPS + [app for app in TENANT_APPS if app not in SHARED_APPS]
MIDDLEWARE.insert(0, "django_tenants.middleware.main.TenantMainMiddleware")
TENANT_MODEL = "customers.Customer"
TENANT_DOMAIN_MODEL = "customers.Domain"
CACHES = {
    "default": {
        "BACKEND": "django.core.cache.backends.locmem.LocMemCache",
        "KEY_FUNCTION": "django_tenants.cache.make_key",
        "REVERSE_KEY_FUNCTION": "django_tenants.cache.reverse_key",
    }
}

DEBUG, ALLOWED_HOSTS, ADMINS = False, [".localhost"], ["ops@example.com"]
ROOT_URLCONF = "tests.neighbors.isolation.urls"
TASKS["default"]["QUEUES"] = ["default", "slow", "imports", "webhooks"]
MAILERS["default"] = {"BACKEND": "django_mqlite.mail.EmailBackend"}
MQLITE = {
    "MAIL_BACKEND": "tests.neighbors.isolation.mail.OutboxBackend",
    "QUEUES": {"default": {"dedup_window": 3600}, "slow": {}, "imports": {"rate_per_key": "1/h"}},
}
"""


class Site:
    """The project, with a process that runs checks, and a worker."""

    def __init__(self, project, processes):
        self.project, self.processes, self.worker = project, processes, None
        self.runner = self.start("shell", "--no-imports", "-c", SERVE, stdin=subprocess.PIPE)
        processes.enter_context(self.runner.popen.stdin)

    def start(self, *command, **options):
        process = self.project.start("manage.py", *command, **options)
        self.processes.callback(end, process)
        return process

    def start_worker(self):
        self.worker = self.worker or self.start("runworker", "--threads=2").wait_ready()

    def stop_worker(self):
        if worker := self.worker:
            self.worker = None
            worker.stop()

    def check(self, name):
        report, runner = self.project.directory / name, self.runner.popen
        runner.stdin.write(f"{name}\n".encode())
        runner.stdin.flush()
        wait_until(lambda: report.exists() or runner.poll() is not None, name, seconds=3 * PATIENCE)
        assert report.exists(), self.runner.output
        if failure := report.read_text():
            print(self.worker.output[-5_000:] if self.worker else "")
            pytest.fail(failure, pytrace=False)


@pytest.fixture(scope="module")
def site(subprocesses, tmp_path_factory):
    with empty_project(tmp_path_factory.mktemp("tenants")) as project, ExitStack() as processes:
        project.run("-m", "django", "startproject", "mysite", ".")
        project.install_queue("mysite/settings.py")
        project.append("mysite/settings.py", SETTINGS)
        for app in map(app_of, PAGES):
            (project.directory / app).mkdir()
            project.append(f"{app}/__init__.py", "")
        for file, page, containing in FILES:
            project.append(file, source_of(page, containing))
        for file, text in ADDITIONS.items():
            project.append(file, text)
        project.make_migrations("shop", "customers", "webhooks_shop")
        project.run("manage.py", "migrate_schemas", "--shared")
        yield Site(project, processes)


def checks_of(*modules):
    return [
        f"{module}.{node.name}"
        for module in modules
        for node in tree_of(CHECKS / f"{module}.py").body
        if isinstance(node, ast.FunctionDef) and node.name.startswith("check_")
    ]


@pytest.mark.parametrize(
    "check", checks_of("calls", "webhooks", "schedules", "results", "commands", "pages")
)
def test_tenant_has_only_its_own_work(site, check):
    site.start_worker()

    site.check(check)


@pytest.mark.parametrize("check", checks_of("upkeep"))
def test_upkeep_inside_a_tenant_serves_all(site, check):
    site.stop_worker()

    site.check(check)


@pytest.mark.parametrize("page", PAGES)
def test_scenario_has_every_recipe_of_the_page(page):
    source = "".join(path.read_text(encoding="utf-8") for path in CHECKS.glob("*.py"))
    texts = re.findall(rf'\brecipe\(\s*"{page}", "(.+?)"', source)
    texts += [containing for _, of_page, containing in FILES if of_page == page]
    numbers = re.findall(rf'console_recipe\("{page}", (\d+)\)', source)

    blocks = blocks_of(ROOT / "docs" / page)
    commands = [call for block in blocks if block.language == "console" for call in calls_of(block)]

    used = {block_of(page, "python", text) for text in texts}
    assert [b.place for b in blocks if b.language == "python" and b not in used] == []
    assert sorted(map(int, numbers)) == [*range(len(commands))]
