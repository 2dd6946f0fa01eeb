"""The guard against a form that is submitted twice, as by a double click.

Every change is logged, and logging calls claim() in the transaction of the change, so only one
request can commit. That request then records its answer, and the others repeat it.

A page can stay open after its form has been sent, or be restored by Back. clicks.js therefore adds
an id of the click to the form. Without one, a form is new once its user has changed something else.
"""

import json
import secrets
import time
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import suppress
from hashlib import shake_256
from typing import Any

from django.contrib import messages
from django.contrib.admin.models import LogEntry
from django.core.exceptions import PermissionDenied
from django.core.serializers.json import DjangoJSONEncoder
from django.core.signing import Signer
from django.db import OperationalError
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.crypto import salted_hmac
from django.utils.html import conditional_escape, format_html_join
from django.utils.safestring import mark_safe
from django.utils.translation import gettext

from .. import timing
from ..models import MetaEntry, Queue
from ..operations.submissions import add_submission, finish_submission
from .formatting import rough

SECRET_MS = 60_000
"""The time for which a repeated form shows its secret again."""

RECENT_MS = 10_000
"""The time for which an answer is repeated as it was. Later, it may no longer be true."""

CLICK = "_click"
"""The field that clicks.js adds."""

MAX_WAIT = 10.0
"""Seconds that a repeated request waits for the answer to the first."""

SALT = "django_mqlite.admin.submissions"


class AlreadySubmitted(Exception):
    """Rolls back the change of a repeated request."""


class Submission:
    """One request with a form, and the record of the first request with that form.

    Django masks the CSRF token differently on each page, so two requests are equal only if they
    come from one page. The key does not reveal the form's values.
    """

    def __init__(self, request: HttpRequest) -> None:
        self._user, self._has_click = request.user.pk, CLICK in request.POST
        self.is_guarded = False
        self.nonce = secrets.token_hex(32)
        self._identify(f"{self._user} {request.get_full_path()} {request.POST.urlencode()}")
        self.page: dict[str, Any] | None = None
        """The arguments of render(), if the answer to the change is a page."""

    def _identify(self, form: str) -> None:
        self._form = form
        self.key = f"form:{self._digest('key')}"
        self.record: dict[str, Any] = {"nonce": self.nonce, "at": timing.now_ms()}

    def _digest(self, purpose: str) -> str:
        return salted_hmac(f"{SALT}.{purpose}", self._form, algorithm="sha256").hexdigest()

    @property
    def is_repeated(self) -> bool:
        return bool(self.record["nonce"] != self.nonce)

    @property
    def secret(self) -> str:
        """The secret of an access key that the form creates; '' if it is repeated too late.

        It is never stored. Deriving it takes the record, the whole request and SECRET_KEY.
        """
        if self.is_repeated and timing.now_ms() - self.record["at"] > SECRET_MS:
            return ""
        return f"mqk_{self._digest(self.record['nonce'])}"

    def sealed(self, data: bytes) -> bytes:
        """Encrypt or decrypt the answer, whose URL and texts can quote a search for a person.

        Like the secret, its key takes the whole request, and is used for one answer only.
        """
        pad = shake_256(self._digest(f"answer.{self.record['nonce']}").encode()).digest(len(data))
        return (int.from_bytes(data) ^ int.from_bytes(pad)).to_bytes(len(data))

    def read(self) -> bool:
        """Read the record; return False if the form has had no effect."""
        row = MetaEntry.objects.using(Queue.objects.database).filter(key=self.key).first()
        if row is not None:
            self.record = json.loads(Signer(salt=SALT).unsign(row.value))
        return row is not None

    def read_same_click(self) -> bool:
        """Read the record of this click; return False if it has had no effect.

        Each earlier click with the same values leads to the key of the next.
        """
        while self.read():
            if (change := self.record.get("change")) is None or change == self.last_change():
                return True
            self._identify(f"{self._form} {self.record['nonce']}")
        return False

    def last_change(self) -> int | None:
        """Return the id of the user's last entry in the admin log, unless the click has an id."""
        if self._has_click:
            return None
        entries = LogEntry.objects.filter(user=self._user).order_by("-pk")
        return entries.values_list("pk", flat=True).first()

    def encoded(self, **values: Any) -> str:
        """Return the record with these values. It is signed, because it contains HTML."""
        return Signer(salt=SALT).sign(json.dumps(self.record | values))


def submission_of(request: Any) -> Submission:
    if not hasattr(request, "mqlite_submission"):
        request.mqlite_submission = Submission(request)
    submission: Submission = request.mqlite_submission
    return submission


def claim(request: HttpRequest) -> None:
    """Record in the open transaction that the form has had an effect, or raise AlreadySubmitted."""
    submission = submission_of(request)
    if not submission.is_guarded:
        return
    value = submission.encoded(at=timing.now_ms())
    if not add_submission(Queue.objects.database, submission.key, value):
        submission.read()  # a bulk action claims its form in each batch
    if submission.is_repeated:
        raise AlreadySubmitted


def answer_once(
    model_admin: Any, request: HttpRequest, view: Callable[[], HttpResponse]
) -> HttpResponse:
    """Return the answer of the view, or of an earlier request with the same form."""
    submission = submission_of(request)
    submission.is_guarded = True
    if not submission.read_same_click():
        # The other request may commit meanwhile, and the view then refuses this one.
        try:
            response = view()
        except AlreadySubmitted, PermissionDenied, Http404:
            if not (submission.read() and submission.is_repeated):
                raise
        else:
            with suppress(OperationalError):  # an error must not hide what the view has done
                if submission.read() and not submission.is_repeated:
                    _record_answer(request, submission, response)
            if not submission.is_repeated:
                return response
    repeat = model_admin.admin_site.admin_view(_repeat_answer)
    return repeat(request, model_admin, submission)  # type: ignore[no-any-return]


def _record_answer(request: HttpRequest, submission: Submission, response: HttpResponse) -> None:
    storage: Any = messages.get_messages(request)
    notes = [(note.level, conditional_escape(note.message)) for note in storage]
    storage.used = False
    answer = {"url": response.get("Location"), "page": submission.page, "notes": notes}
    sealed = submission.sealed(json.dumps(answer, cls=DjangoJSONEncoder).encode())
    value = submission.encoded(
        answer=b64encode(sealed).decode(),
        answered_at=timing.now_ms(),
        change=submission.last_change(),
    )
    finish_submission(Queue.objects.database, submission.key, value)


def _repeat_answer(request: HttpRequest, model_admin: Any, submission: Submission) -> Any:
    deadline = time.monotonic() + MAX_WAIT
    while "answer" not in submission.record and time.monotonic() < deadline:
        time.sleep(0.05)
        submission.read()
    record = json.loads(submission.sealed(b64decode(submission.record.get("answer", ""))) or "{}")
    list(messages.get_messages(request))  # drops this request's refusal, and copies of the notes
    now = timing.now_ms()
    _repeat_notes(request, record, age_ms=now - submission.record.get("answered_at", now))
    if record.get("page"):
        return model_admin.render(request, **record["page"])
    return HttpResponseRedirect(record.get("url") or model_admin.url("changelist"))


def _repeat_notes(request: HttpRequest, answer: dict[str, Any], *, age_ms: int) -> None:
    notes = [(level, mark_safe(html)) for level, html in answer.get("notes", ())]  # noqa: S308 - escaped and signed
    if age_ms > RECENT_MS:
        text = gettext("Nothing was changed, because this form was already submitted %(time)s ago.")
        parts = [text % {"time": rough(age_ms)}]
        if notes:
            parts += [gettext("Its result at that time:"), *(html for _level, html in notes)]
        notes = [(messages.WARNING, format_html_join(" ", "{}", zip(parts, strict=True)))]
    elif answer.get("page") or answer.get("url"):
        notes += [(messages.INFO, gettext("This form was already submitted. It took effect once."))]
    else:
        text = gettext("This form was already submitted. Check its result before you repeat it.")
        notes += [(messages.WARNING, text)]
    for level, note in notes:
        messages.add_message(request, level, note)
