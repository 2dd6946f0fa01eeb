"""Commands for the subscriptions of topics: subscriptions, subscribe and unsubscribe."""

from argparse import ArgumentParser

from django.core.management.base import CommandError

from django_mqlite.models import Subscription
from django_mqlite.topics.match_counts import match_counts

from ..terminal.arguments import Options, Subcommand, add_yes
from ..terminal.output import Output, cell
from ..terminal.table import text_column
from .queues import confirm_deletion


def _add_subscribe_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("topic", metavar="TOPIC", help="name of the topic; it needs no other setup")
    add("subscription", metavar="SUBSCRIPTION", help="name of the subscription and its queue")
    add(
        "--filter",
        metavar="EXPRESSION",
        help="CEL expression; '' matches every message (default: keep the filter, or '')",
    )


def _subscribe(options: Options, output: Output) -> None:
    topic, name = options["topic"], options["subscription"]
    subscription = Subscription.objects.db_manager(options["database"]).subscribe(
        topic, name, filter=options["filter"]
    )
    output.answer(
        {"topic": topic, "subscription": name, "filter": subscription.filter},
        f"Queue {name} subscribed to topic {topic}: {cell(subscription.filter or 'every message')}",
    )


def _add_subscriptions_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("topic", nargs="?", metavar="TOPIC", help="default: all topics")


def _subscriptions(options: Options, output: Output) -> None:
    subscriptions = Subscription.objects.db_manager(options["database"])
    topic = options["topic"]
    rows = list(subscriptions.order_by("topic", "subscription"))
    if topic:
        rows = [row for row in rows if row.topic == topic]
    counts = match_counts(subscriptions.database, {row.pk: row.filter for row in rows})
    documents = [
        {
            "topic": row.topic,
            "subscription": row.subscription,
            "filter": row.filter,
            "matched": counts[row.pk].matched if row.filter else None,
            "unmatched": counts[row.pk].unmatched if row.filter else None,
        }
        for row in rows
    ]
    output.answer_table(
        {"subscriptions": documents},
        ("topic", "subscription", text_column("filter"), "matched", "unmatched"),
        [list((row | {"filter": row["filter"] or "every message"}).values()) for row in documents],
        empty=f"Topic {topic} has no subscriptions." if topic else "There are no subscriptions.",
    )


def _add_unsubscribe_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("subscription", metavar="SUBSCRIPTION", help="name of the subscription")
    add_yes(parser)


def _unsubscribe(options: Options, output: Output) -> None:
    name = options["subscription"]
    subscriptions = Subscription.objects.db_manager(options["database"])
    if not subscriptions.filter(subscription=name).exists():
        raise CommandError(f"There is no subscription {name!r}.")
    confirm_deletion(f"subscription {name} and its queue", name, options, output)
    deleted = subscriptions.unsubscribe(name)
    output.answer(
        {"subscription": name, "deleted": deleted},
        f"Subscription {name} deleted." if deleted else f"There is no subscription {name!r}.",
        failed=not deleted,
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("subscriptions", "List the subscriptions of a topic, or of all topics.",
        _subscriptions, _add_subscriptions_arguments, "mqlite subscriptions prices"),
    Subcommand("subscribe", "Subscribe a queue to a topic, or change the filter of a subscription.",
        _subscribe, _add_subscribe_arguments,
        "mqlite subscribe prices stock --filter 'subject == \"changed\"'"),
    Subcommand("unsubscribe", "Delete a subscription and its queue with everything in it.",
        _unsubscribe, _add_unsubscribe_arguments, "mqlite unsubscribe stock"),
)
# fmt: on
