"""Rule 27: limit keys, fair queues and debouncing, in queues that start with a backlog."""

from collections.abc import Sequence
from dataclasses import replace

from django.core.exceptions import ImproperlyConfigured
from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.inspection.explain.limit_keys import MAX_NAMED
from tests.model.changes import Changes
from tests.model.machine import all_options, rate_option
from tests.model.strategies import (
    any_options,
    any_queue,
    backlogs,
    bursts,
    earlies,
    filters,
    keyed_news,
    keyed_queues,
    limits,
    priorities,
    queues,
    requests,
    two_key_options,
)
from tests.model.values import Filter, New, Options, Rate

KeyOptions = tuple[int, Rate | None, bool]
"""`max_in_flight_per_key`, `rate_per_key` and `fair`."""


class Keys(Changes):
    """Send with limit keys and debouncing, change the options, and work off the backlogs."""

    @initialize(drawn=all_options, keyed=two_key_options, backlog=backlogs, burst=bursts)
    def create(  # type: ignore[override]
        self,
        drawn: Sequence[Options],
        keyed: Sequence[KeyOptions],
        backlog: Sequence[New],
        burst: Sequence[tuple[New, int]],
    ) -> None:
        """Start in the middle of the work, which few steps of a short run would reach."""
        super().create(drawn)
        self.change_limits("news-all", 0, None)
        self.change_key_options("groups", (0, None, True))
        self.change_key_options("loose", keyed[0])
        self.change_key_options("news-all", (0, None, True))
        self.debounce("loose", burst, 0)
        self.enqueue_backlog("loose", backlog)
        self.defer_and_claim_again("loose")
        self.change_a_reached_limit("loose", 1)
        self.enqueue_backlog("news-all", [New(limit_key="k"), *backlog])
        self.change_key_options("news-all", keyed[1])
        self.take_turns("news-all", 1, New(limit_key="newcomer"))

    @rule(queue=queues, options=any_options)
    def change_key_options(self, queue: str, options: KeyOptions) -> None:
        limit, rate, fair = options

        def real() -> None:
            Queue.objects.configure(
                queue,
                max_in_flight_per_key=limit or None,
                rate_per_key=rate_option(rate),
                fair=fair,
            )

        def expected() -> None:
            mode = self.model.queues[queue].ordering_mode
            if (mode != "standard" and (limit or rate)) or (mode == "strict_fifo" and fair):
                raise ImproperlyConfigured
            self.model.limit_keys(queue, limit, rate, fair)

        self.both(real, expected)

    @rule(
        queue=keyed_queues, backlog=backlogs, changes=st.lists(any_options, min_size=1, max_size=3)
    )
    def change_options_under_load(
        self, queue: str, backlog: Sequence[New], changes: Sequence[KeyOptions]
    ) -> None:
        self.enqueue_backlog(queue, backlog)
        for options in changes:
            self.claim(queue, 3, None, None)
            self.change_key_options(queue, options)
        self.claim(queue, 3, None, None)

    @rule(queue=keyed_queues, backlog=backlogs)
    def enqueue_backlog(self, queue: str, backlog: Sequence[New]) -> None:
        """Enqueue four messages like each of these, key by key."""
        copies = [new for new in backlog for _ in range(4)]
        first = self.model.last_id
        self.enqueue_many(
            queue, [replace(new, body=b"%d" % n) for n, new in enumerate(copies, start=first)]
        )

    @rule(queue=any_queue, new=keyed_news)
    def enqueue_with_a_key(self, queue: str, new: New) -> None:
        self.enqueue(queue, new)

    @rule(queue=keyed_queues, many=st.lists(keyed_news, min_size=2, max_size=4))
    def enqueue_many_with_keys(self, queue: str, many: Sequence[New]) -> None:
        self.enqueue_many(queue, many)

    @rule(new=keyed_news)
    def publish_with_a_key(self, new: New) -> None:
        self.publish("news", replace(new, message_id=f"after {self.model.last_id}"))

    @rule(queue=keyed_queues, limit=limits, settled=st.lists(requests, min_size=1, max_size=3))
    def saturate(self, queue: str, limit: int, settled: Sequence[tuple]) -> None:
        """Take every slot, end leases in different ways, and let a new message try to be first."""
        self.claim(queue, 8, None, None)
        for request in settled:
            self.explain_keys(queue)
            if live := self.world.live(queue):
                message = next((m for m in live if m.limit_key), live[0])
                self.world.settle(message, request)
                self.enqueue(queue, New(body=b"late", limit_key=message.limit_key))
            self.claim(queue, limit, None, None)

    @rule(backlog=backlogs, filter=filters, priority=priorities, back=st.booleans())
    def reschedule_a_backlog(
        self, backlog: Sequence[New], filter: Filter, priority: int, back: bool
    ) -> None:
        """Change messages that have turns, and claim: no key may be left without its turn."""
        source, target = ("news-all", "loose") if back else ("loose", "news-all")
        self.enqueue_backlog(source, backlog)
        self.claim(source, 1, None, None)
        for change in ((None, priority, None), (None, None, target), (1_000, None, None)):
            self.reschedule(replace(filter, queue=source), *change)
            self.claim(source, 2, None, None)
            self.claim(target, 2, None, None)

    @rule(queue=keyed_queues, burst=bursts, into=st.sampled_from(["news-all", "loose", "strict"]))
    def move_a_series(self, queue: str, burst: Sequence[tuple[New, int]], into: str) -> None:
        """Move a debounced message with its successor, go on in both queues, and retry them."""
        for new, _ in burst[:2]:
            self.enqueue(queue, replace(new, priority=0, limit_key=None))
            self.reschedule(Filter(queue=queue), 0, None, None)
        self.reschedule(Filter(queue=queue), None, None, into)
        for name in (queue, into):
            self.enqueue(name, burst[2][0])
        self.discard_selection(Filter(queue=into), "active", None)
        self.retry(Filter(queue=into), None, None, True, None, False)

    @rule(queue=keyed_queues)
    def explain_keys(self, queue: str) -> None:
        """Check `why` for the last message of each key, unless the whole queue is at a limit."""
        if not self.model.rooms(queue)[0]:
            return
        for key, record in {m.key: m for m in self.model.claimable(queue)}.items():
            explanation = Message.objects.explain(record.id)
            if self.model.is_saturated(key):
                assert explanation.code == "max_in_flight_per_key", explanation
                self.model.reached["holders named"] += 1
            if explanation.code == "max_in_flight_per_key":
                holders = {m.id for m in self.model.holders(key)}
                named = explanation.facts["holders"]
                assert explanation.facts["limit_key"] == key.limit_key
                assert set(named) <= holders
                assert len(named) == min(len(holders), MAX_NAMED)

    @rule(queue=keyed_queues)
    def defer_and_claim_again(self, queue: str) -> None:
        """Defer a message, give its slot to another one, and claim it by its id."""
        self.saturate(queue, 1, [("defer",)])
        self.claim_deferred(queue, [0, 1], None, False)

    @rule(queue=keyed_queues, by=st.sampled_from([1, -1]))
    def change_a_reached_limit(self, queue: str, by: int) -> None:
        self.claim(queue, 8, None, None)
        options = self.model.queues[queue]
        limit = max(1, options.max_in_flight_per_key + by)
        self.change_key_options(queue, (limit, options.rate_per_key, options.fair))
        self.claim(queue, 8, None, None)

    @rule(queue=keyed_queues, limit=st.sampled_from([1, 1, 2]), newcomer=keyed_news)
    def take_turns(self, queue: str, limit: int, newcomer: New) -> None:
        """Complete and claim a few at a time, so that the order decides who waits."""
        self.enqueue(queue, newcomer)
        for _ in range(5):
            self.complete_all(self.world.live(queue))
            self.claim(queue, limit, None, None)

    @rule(queue=keyed_queues, backlog=backlogs, early=earlies)
    def claim_at_the_next_token(self, queue: str, backlog: Sequence[New], early: int) -> None:
        """Use up the tokens, and claim when the next one is due or a millisecond before."""
        options = self.model.queues[queue]
        rate = options.rate_per_key or (2, 1_000)
        self.change_key_options(queue, (options.max_in_flight_per_key, rate, options.fair))
        self.enqueue_backlog(queue, backlog)
        for _ in range(3):
            self.claim_and_delete(queue, 8)
            waiting = [m for m in self.model.of(queue) if m.state == "scheduled" and m.awaits_token]
            if waiting:
                self.clock.ms = max(self.clock.ms, min(m.visible_at for m in waiting) - early)
                self.reap()

    @rule(queue=queues, burst=bursts, early=earlies)
    def debounce(self, queue: str, burst: Sequence[tuple[New, int]], early: int) -> None:
        """Enqueue a burst, claim when it is due, and enqueue once more during the delivery."""
        group = "c" if queue == "groups" else None
        for number, (new, pause) in enumerate(burst):
            self.clock.ms += pause
            self.enqueue(queue, replace(new, group=group, body=b"change %d" % number))
        if holder := self.model.holder(queue, "u"):
            self.clock.ms = max(self.clock.ms, holder.visible_at - early)
        self.reap()
        self.claim(queue, 8, None, None)
        self.enqueue(queue, replace(burst[-1][0], group=group))
