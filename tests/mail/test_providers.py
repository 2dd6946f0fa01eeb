"""HTTP APIs that misbehave, behind the real backends of django-anymail and django-ses."""

import json
import logging
import socket
import time
from email.utils import getaddresses
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qs

import pytest
from anymail.backends import mandrill
from anymail.exceptions import AnymailError
from anymail.message import AnymailMessage
from anymail.signals import pre_send
from botocore.config import Config
from django.core.mail.backends.base import BaseEmailBackend
from django_ses.signals import message_sent

from django_mqlite.message.mail import MAIL_QUEUE, read_envelope
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain

from .conftest import ANN, BOB, EVE, LATE, LOST, send, unsent

ALL = [ANN, BOB, EVE]
ALWAYS, A_WHILE = 999, 4
REFUSED, UNCONFIRMED = "MailRefused", "MailUnconfirmed"


class Api(BaseHTTPRequestHandler):
    """Each provider returns a status, a document, and the recipients who get the mail.

    `faults` has the next replies to a request, and the next errors of each recipient.
    """

    def do_POST(self):
        raw = self.rfile.read(int(self.headers["Content-Length"]))
        fault = self.fault("request")
        if isinstance(fault, tuple):
            status, document, accepted = *fault, []
        else:
            status, document, accepted = getattr(self, self.path.split("/")[1])(raw)
        self.server.received += accepted
        if fault == LATE:
            time.sleep(0.6)
        if fault != LOST:
            self.reply(
                fault if isinstance(fault, int) else status, document if fault != 200 else "?"
            )

    def reply(self, status, document):
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write((document if isinstance(document, str) else json.dumps(document)).encode())

    def fault(self, key):
        return self.server.faults[key].pop(0) if self.server.faults.get(key) else None

    def split(self, addresses):
        errors = {address: self.fault(address) for address in addresses}
        return errors, [address for address in addresses if not errors[address]]

    def mailgun(self, raw):
        to = parse_qs(raw.decode())["to"]
        if any("." not in address for address in to):
            return 400, {"message": "to parameter is not a valid address"}, []
        return 200, {"id": "<id-1>", "message": "Queued. Thank you."}, to

    def mailjet(self, raw):
        mails = [[to["Email"] for to in mail["To"]] for mail in json.loads(raw)["Messages"]]
        results, accepted, status = [], [], 200
        for addresses in mails:
            if code := next(filter(None, self.split(addresses)[0].values()), None):
                results.append({"Status": "error", "Errors": [{"StatusCode": (status := code)}]})
            else:
                to = [{"Email": address, "MessageID": 1} for address in addresses]
                results.append({"Status": "success", "To": to})
                accepted += addresses
        return status, {"Messages": results}, accepted

    def mandrill(self, raw):
        errors, accepted = self.split([to["email"] for to in json.loads(raw)["message"]["to"]])
        results = [
            {"email": to.upper(), "status": errors[to] or "sent", "_id": "1"} for to in errors
        ]
        return 200, results, accepted

    def postmark(self, raw):
        errors, accepted = self.split([to for _, to in getaddresses([json.loads(raw)["To"]])])
        if invalid := [address for address in errors if errors[address] == "invalid"]:
            return 422, {"ErrorCode": 300, "Message": f"Invalid 'To' address: '{invalid[0]}'."}, []
        inactive = ", ".join(address for address in errors if errors[address])
        text = f"Found inactive addresses: {inactive}. Inactive recipients" if inactive else "OK"
        if not accepted:
            return 422, {"ErrorCode": 406, "Message": text}, []
        return 200, {"MessageID": "1", "Message": text, "To": ", ".join(errors)}, accepted

    def sparkpost(self, raw):
        errors, accepted = self.split(
            [to["address"]["email"] for to in json.loads(raw)["recipients"]]
        )
        counts = {
            "total_accepted_recipients": len(accepted),
            "total_rejected_recipients": sum(map(bool, errors.values())),
        }
        return 200, {"results": {"id": "1", **counts}}, accepted

    def postal(self, raw):
        to = json.loads(raw)["to"]
        return 200, {"status": "success", "data": {"messages": {a: {"id": 1} for a in to}}}, to

    def amazon_ses(self, raw):
        if entries := (request := json.loads(raw)).get("BulkEmailEntries"):
            errors, accepted = self.split([e["Destination"]["ToAddresses"][0] for e in entries])
            results = [
                {"Status": error or "SUCCESS", "MessageId": "1"} for error in errors.values()
            ]
            return 200, {"BulkEmailEntryResults": results}, accepted
        return 200, {"MessageId": "ses-17"}, request["Destination"]["ToAddresses"]

    django_ses = amazon_ses


@pytest.fixture
def api(use_backend, monkeypatch, settings):
    """Return a function that starts to use a provider, and returns its server."""
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    settings.USE_SES_V2, settings.AWS_SES_AUTO_THROTTLE = True, None
    config = Config(retries={"total_max_attempts": 1})

    def use(name, faults=(), **options):
        url = f"http://127.0.0.1:{server.server_port}/{name}/"
        server.faults = {key: list(values) for key, values in dict(faults).items()}
        if name == "django_ses":
            keys = {"aws_access_key": "a", "aws_secret_key": "b", "aws_config": config}
            use_backend("django_ses.SESBackend", aws_region_endpoint=url, **keys)
            return server
        if name == "amazon_ses":
            keys = {
                "aws_access_key_id": "a",
                "aws_secret_access_key": "b",
                "region_name": "eu-west-1",
            }
            options["client_params"] = {"endpoint_url": url, "config": config, **keys}
        else:
            options |= {"api_url": url, "server_token" if name == "postmark" else "api_key": "k"}
            options |= {"secret_key": "s"} if name == "mailjet" else {}
        use_backend(f"anymail.backends.{name}.EmailBackend", **options)
        return server

    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        server.received = []
        Thread(target=server.serve_forever, args=[0.01]).start()
        yield use
        server.shutdown()


def requests(status, document, times=A_WHILE):
    return {"request": [(status, document)] * times}


def ses(code, status=400, times=A_WHILE):
    return requests(status, {"__type": code, "message": f"About {ANN}"}, times)


BATCH, TEMPLATE = {"merge_data": {}}, {"template_id": "news"}
NO_CREDITS = {"ErrorCode": 405, "Message": "Your account has run out of credits."}
NO_SIGNATURE = {"ErrorCode": 400, "Message": "The address is not a Sender Signature."}
PAUSED = {"__type": "MessageRejected", "message": "Sending paused for this account."}
BAD_KEY = {"status": "error", "data": {"code": "InvalidServerAPIKey"}}
MIXED = {ANN: ["FAILED"], BOB: ["MESSAGE_REJECTED"] * 9, EVE: ["FAILED"]}

PROVIDERS = {  # the backend, the mail's attributes, the faults, and the recipients who are refused
    "wrong key": ("mailgun", {}, requests(401, "Forbidden"), []),
    "unpaid bill": ("mailgun", {}, requests(402, {}), []),
    "rate limit": ("mailgun", {}, requests(429, {}), []),
    "outage": ("mailgun", {}, requests(502, "<html>"), []),
    "bad request": ("mailgun", {}, requests(400, {"message": "Need a subject"}, 1), ALL),
    "unverified sender": ("mailjet", {}, {ANN: [403] * A_WHILE}, []),
    "failed request": ("mailjet", {}, {ANN: [400]}, ALL),
    "failed in a batch": ("mailjet", BATCH, {BOB: [400] * ALWAYS}, [BOB]),
    "delayed in a batch": ("mailjet", BATCH, {BOB: [429] * A_WHILE}, []),
    "refused twice": ("mandrill", {}, {ANN: ["rejected"] * 9, EVE: ["invalid"] * 9}, [ANN, EVE]),
    "inactive": ("postmark", {}, {BOB: ["inactive"] * ALWAYS}, [BOB]),
    "one spoils the request": ("postmark", {}, {BOB: ["invalid"] * ALWAYS}, [BOB]),
    "two spoil it": ("postmark", {}, {ANN: ["invalid"] * 9, EVE: ["invalid"] * 9}, [ANN, EVE]),
    "no credits": ("postmark", {}, requests(422, NO_CREDITS), []),
    "no credits for a batch": ("postmark", {}, requests(200, [NO_CREDITS]), []),
    "no signature": ("postmark", {}, requests(422, NO_SIGNATURE), []),
    "wrong URL": ("mailgun", {}, requests(200, "Mailgun Magnificent API"), []),
    "error with status 200": ("postal", {}, requests(200, BAD_KEY), []),
    "throttled in a template": ("amazon_ses", TEMPLATE, {BOB: ["ACCOUNT_THROTTLED"] * 3}, []),
    "rejected in a template": ("amazon_ses", TEMPLATE, {BOB: ["MESSAGE_REJECTED"] * 2}, [BOB]),
    "mixed errors in a template": ("amazon_ses", TEMPLATE, MIXED, [BOB]),
    "Anymail, rejected": ("amazon_ses", {}, ses("MessageRejected", times=1), ALL),
    "Anymail, paused": ("amazon_ses", {}, ses("SendingPausedException", times=2), []),
    "django-ses, rejected": ("django_ses", {}, ses("MessageRejected", times=1), ALL),
    "django-ses, paused": ("django_ses", {}, requests(400, PAUSED, 1), []),
    "django-ses, throttled": ("django_ses", {}, ses("TooManyRequestsException", 429, 2), []),
}  # fmt: skip


@pytest.mark.parametrize("name", PROVIDERS)
def test_recipient_has_one_copy_or_a_dead_letter(api, caplog, name):
    caplog.set_level(logging.INFO, "django_mqlite")
    backend, attributes, faults, dead = PROVIDERS[name]
    server = api(backend, faults)
    content = {} if attributes is TEMPLATE else {"subject": "Hi", "body": "Hello"}
    AnymailMessage(from_email="shop@example.com", to=ALL, **content, **attributes).send()

    drain()

    assert sorted(server.received) == [address for address in ALL if address not in dead]
    assert {reason: sorted(to) for reason, to in unsent().items()} == (
        {REFUSED: dead} if dead else {}
    )
    assert "@example.com" not in caplog.text.lower()


@pytest.mark.parametrize(
    ("backend", "fault", "copies"),
    [("mailgun", LOST, 3), ("mailgun", 504, 3), ("mailgun", 200, 1), ("django_ses", LOST, 3)],
)
def test_unknown_outcome_allows_few_copies(api, backend, fault, copies):
    server = api(backend, {"request": [fault] * 9})
    send()

    drain()

    assert (server.received, unsent()) == ([ANN] * copies, {UNCONFIRMED: [ANN]})


@pytest.mark.parametrize("backend", ["mailgun", "amazon_ses"])
def test_equal_refusals_of_a_provider_fail_no_mail(api, as_worker, backend):
    server = api(backend, ses("MessageRejected", times=7))
    for address in ALL:
        send(address)

    drain()

    assert (sorted(server.received), unsent()) == (ALL, {})


def test_unnamed_rejections_are_not_recorded_as_sent(api):
    server = api("sparkpost", {BOB: ["rejected"]})
    send(ANN, BOB)

    drain()

    assert (server.received, unsent()) == ([ANN], {UNCONFIRMED: [ANN, BOB]})


def test_copies_in_a_batch_are_not_taken_for_rejections(api):
    server = api("sparkpost")
    AnymailMessage("Hi", "Hello", "shop@example.com", [ANN, BOB], bcc=[EVE], **BATCH).send()

    drain()

    assert (sorted(server.received), unsent()) == ([ANN, BOB, EVE, EVE], {})


def test_international_domain_is_recognized_in_the_reply(api):
    server = api("mailjet")
    send("info@straße.example")

    drain()

    assert (len(server.received), unsent()) == (1, {})


def test_cc_of_a_template_is_in_the_record(api):
    api("amazon_ses")
    Queue.objects.configure(MAIL_QUEUE, retain_completed="1d")
    AnymailMessage(from_email="shop@example.com", to=[ANN], cc=[BOB], **TEMPLATE).send()

    drain()

    assert sorted(read_envelope(bytes(Message.objects.get().body))["sent"]) == [ANN, BOB]


def test_stalled_handshake_leaves_no_doubt(use_backend, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"https://127.0.0.1:{silent.getsockname()[1]}/"
        path = "anymail.backends.mailgun.EmailBackend"
        use_backend(path, api_key="k", api_url=url, requests_timeout=0.1)
        send()

        drain(retries=False)

    assert Message.objects.get().error_class == "AnymailRequestsAPIError"


class Failover(BaseEmailBackend):
    def __init__(self, **options):
        self._first = mandrill.EmailBackend(**options)

    def send_messages(self, emails):
        try:
            return self._first.send_messages(emails)
        except AnymailError:
            return len(emails)


@pytest.mark.parametrize("faults", [requests(503, {}), {ANN: ["rejected"]}])
def test_mail_that_a_wrapper_sends_another_way_is_sent(api, use_backend, caplog, faults):
    caplog.set_level(logging.INFO, "django_mqlite")
    url = f"http://127.0.0.1:{api('mandrill', faults).server_port}/mandrill/"
    use_backend(f"{__name__}.Failover", api_key="k", api_url=url)
    send()

    drain()

    assert (unsent(), "was sent to 1 of 1" in caplog.text) == ({}, True)


def test_credential_that_a_receiver_may_read_bypasses_the_queue(api, request):
    api("postmark")
    tokens = []
    connect(request, pre_send, lambda message, **_: tokens.append(message.server_token))
    email = AnymailMessage("Hi", "Hello", "shop@example.com", [ANN])
    email.server_token = "tenant-b"

    email.send()

    assert (tokens, unsent()) == (["tenant-b"], {})


@pytest.mark.parametrize("timeout", [0.3, (3, 0.3)])
def test_slow_confirmation_outlasts_the_timeout_of_anymail(api, timeout):
    server = api("mailgun", {"request": [LATE] * 9}, requests_timeout=timeout)
    send()

    drain()

    assert (server.received, unsent()) == ([ANN], {})


@pytest.mark.parametrize("backend", ["mailgun", "django_ses"])
def test_refused_connection_leaves_no_doubt(api, clock, backend):
    server = api(backend)
    server.shutdown()
    server.server_close()
    send()

    for _ in range(4):
        drain(retries=False)
        clock.advance(3_600)

    assert (Message.objects.get().delivery_count, unsent()) == (4, {"waiting": [ANN]})


@pytest.mark.parametrize("bad", ["bob@", "bob@nowhere"], ids=["for Anymail", "for the provider"])
def test_malformed_address_is_a_refused_recipient(api, bad):
    server = api("mailgun")
    send(ANN, bad, EVE)

    drain()

    assert (server.received, unsent()) == ([ANN, EVE], {REFUSED: [bad]})


def test_dead_letter_has_the_class_and_the_reply_of_the_provider(api):
    api("django_ses", ses("MessageRejected"))
    send()

    drain()

    letter = DeadLetter.objects.get()
    assert letter.error_class == "MessageRejected"
    assert f"About {ANN}" in letter.errors[-1]["traceback"]


def connect(request, signal, receiver):
    signal.connect(receiver, weak=False)
    request.addfinalizer(lambda: signal.disconnect(receiver))


def test_receiver_of_django_ses_that_raises_causes_no_retry(api, request, caplog):
    server = api("django_ses")
    connect(request, message_sent, lambda **_: {}["key"])
    send()

    drain()

    assert (server.received, unsent()) == ([ANN], {})
    assert "then KeyError was raised" in caplog.text


def test_address_that_a_receiver_adds_gets_no_endless_copies(api, request):
    server = api("mandrill", {ANN: ["rejected"] * ALWAYS})
    connect(request, pre_send, lambda message, **_: message.bcc.append(EVE))
    send()

    drain()

    assert (server.received, unsent()) == ([EVE, EVE], {REFUSED: [ANN]})


@pytest.mark.parametrize(("backend", "id"), [("mailgun", "<id-1>"), ("django_ses", "ses-17")])
def test_id_of_the_provider_is_logged_and_retained(api, caplog, backend, id):
    caplog.set_level(logging.INFO, "django_mqlite")
    api(backend)
    Queue.objects.configure(MAIL_QUEUE, retain_completed="1d")
    send()

    drain()

    assert read_envelope(bytes(Message.objects.get().body))["sent"] == {ANN: id}
    assert id in caplog.text
