"""A view for an uptime monitor, which notices what no worker can report: that none is running."""

import threading
import time

from django.contrib.auth.decorators import login_not_required
from django.db import Error, connections
from django.db.transaction import non_atomic_requests
from django.http import HttpRequest, HttpResponse
from django.utils.log import log_response
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from .. import timing
from ..conf import get_settings
from ..exceptions import MqliteError
from ..monitoring.health import lasting_problems
from ..routers import queue_alias

KEPT_MS = 5_000
CHECKS_APART = 20
"""The least time for which an answer is kept, as a multiple of the duration of its check."""


class Verdict:
    """The last answer of this process, so that strangers cannot keep the database busy."""

    def __init__(self) -> None:
        self._loaded_at = timing.now_ms()
        self._lock = threading.Lock()
        self._is_healthy = False
        self._valid = range(0)

    def is_healthy(self) -> bool:
        with self._lock:
            if timing.now_ms() not in self._valid:
                started = time.monotonic()
                self._is_healthy = self._check(queue_alias())
                took_ms, now = round((time.monotonic() - started) * 1000), timing.now_ms()
                kept_ms = min(KEPT_MS, get_settings().health_max_age_ms // 4)
                self._valid = range(now, now + max(kept_ms, min(took_ms * CHECKS_APART, 60_000)))
            return self._is_healthy

    def _check(self, using: str) -> bool:
        try:
            return not lasting_problems(using, loaded_at=self._loaded_at)
        except Error, MqliteError:
            return False


verdict = Verdict()


@login_not_required
@never_cache
@require_safe
def health(request: HttpRequest) -> HttpResponse:
    """Answer 200 if `mqlite health` would find no problem, and otherwise 503, without details."""
    if verdict.is_healthy():
        return HttpResponse("healthy\n", content_type="text/plain")
    response = HttpResponse("unhealthy\n", status=503, content_type="text/plain")
    # Django would otherwise log an ERROR, and so mail the admins, for every request.
    log_response("Unhealthy: %s", request.path, response=response, request=request, level="warning")
    return response


# On SQLite, the transaction of ATOMIC_REQUESTS would take the write lock.
for _alias in connections:
    health = non_atomic_requests(_alias)(health)
