"""The manual's examples and the Python client call tasks, with a real broker and a real worker."""

import shutil
import subprocess

import pytest

from django_mqlite.client import BrokerError, Client, OutcomeUnknown, TaskFailed, Unreachable
from django_mqlite.models import AccessKey, Message
from tests.http.serving import TOKEN
from tests.http.test_client import proxy, wire  # noqa: F401 - fixtures
from tests.support.pages import blocks_of, calls_of, python_block
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE
from tests.support.walk import fits
from tests.support.workers import ALIAS

pytestmark = pytest.mark.rule("23.6")

TASKS = "tests.http.shop.tasks."


@pytest.fixture(autouse=True)
def queue(file):
    file.queue("default")


def in_test_app(text):
    return text.replace("shop.tasks.", TASKS)


def test_clients_get_the_results_of_a_real_worker(server_of, file, capsys):
    url = server_of("runbroker").url
    keys = AccessKey.objects.db_manager(ALIAS)
    secret = keys.create_key("partner", call=["tests.http.shop.*"]).secret
    settings = {"DJANGO_SETTINGS_MODULE": "tests.http.site_settings"}
    file.start("--queues", "default", **settings).wait_ready()
    calls = [call for block in blocks_of(ROOT / "docs/http.md") for call in calls_of(block)]
    (example,) = [call for call in calls if "CallTask" in call.command]
    assert shutil.which("curl"), "install curl"

    output = subprocess.check_output(
        in_test_app(example.command).replace("curl ", "curl --silent "),
        shell=True,
        env={"URL": url, "KEY": secret, "PATH": "/usr/bin:/bin"},
        text=True,
        timeout=PATIENCE,
    )
    with Client(url, secret) as client:
        exec(in_test_app(python_block("http.md", "client.call(")), {"client": client})
        imported = client.call("tests.http.shop.emails.send_receipt", kwargs={"order": 17})
        failed = client.call(f"{TASKS}fail", ["4242"]).wait(PATIENCE)

        assert fits(in_test_app(example.shown), output), output
        assert capsys.readouterr().out == "5\n"
        assert imported.wait().return_value == "receipt 17"
        assert client.get_result(failed.id) == failed
        with pytest.raises(TaskFailed, match=r"fail \(.*\) failed with builtins.PermissionError"):
            failed.return_value  # noqa: B018


def test_call_whose_answer_was_lost_is_enqueued_once(proxy):  # noqa: F811
    proxy.lost["CallTask"] = 2

    with Client(proxy.url, TOKEN) as client:
        result = client.call(f"{TASKS}echo", [1.5, None], delay=3_600)

    stored = Message.objects.using(ALIAS).filter(subject=f"{TASKS}echo", state="scheduled")
    assert proxy.seen["CallTask"] == 3
    assert [message.message_id for message in stored] == [result.id]


@pytest.mark.parametrize(("own_key", "error"), [("", OutcomeUnknown), ("order-17", Unreachable)])
def test_call_without_an_answer_is_safe_to_repeat_only_with_its_own_key(proxy, own_key, error):  # noqa: F811
    proxy.lost["CallTask"] = 1

    with Client(proxy.url, TOKEN, retry_for=0) as client, pytest.raises(error):
        client.call(f"{TASKS}add", [2, 3], delay=3_600, idempotency_key=own_key)


def test_unfinished_task_has_no_return_value(server_of):
    with Client(server_of("runbroker").url, TOKEN) as client:
        result = client.call(f"{TASKS}add", [2, 3], delay=3_600)

        with pytest.raises(TimeoutError, match=r"still READY after 0\.05 s"):
            result.wait(0.05)
        with pytest.raises(ValueError, match="has not finished"):
            result.return_value  # noqa: B018
        with pytest.raises(BrokerError, match="There is no result 'other'"):
            client.get_result("other")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"args": "ab"}, "args must be a list of arguments, not str"),
        ({"args": {"a": 1}}, "args must be a list of arguments, not dict"),
        ({"kwargs": {"a": {1: 2}}}, "keys in JSON are strings"),
        ({"args": [{1}]}, r"args\[0\] is \{1\}"),
    ],
)
def test_arguments_that_json_would_change_are_not_sent(server_of, arguments, text):
    with Client(server_of("runbroker").url, TOKEN) as client, pytest.raises(TypeError, match=text):
        client.call(f"{TASKS}echo", **arguments)
