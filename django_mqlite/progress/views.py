"""The view that progress bars poll. The token is its only authorization."""

from dataclasses import asdict

from django.contrib.auth.decorators import login_not_required
from django.core.signing import BadSignature
from django.db import connections
from django.db.transaction import non_atomic_requests
from django.http import HttpRequest, JsonResponse
from django.utils import translation
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from .reports import new_report, read_report
from .tokens import ProgressToken


@login_not_required
@never_cache
@require_safe
def poll(request: HttpRequest, signed: str) -> JsonResponse:
    """Return the report of the call that the token identifies."""
    try:
        token = ProgressToken.unsign(signed)
    except BadSignature:  # also after a change of SECRET_KEY
        return _expired()
    with translation.override(token.language):
        return _expired() if token.has_expired else JsonResponse(asdict(read_report(token)))


# On SQLite, the transaction of ATOMIC_REQUESTS would take the write lock for every poll.
for _alias in connections:
    poll = non_atomic_requests(_alias)(poll)


def _expired() -> JsonResponse:
    return JsonResponse(asdict(new_report("expired")), status=410)
