"""The options of commands that serve metrics from a thread of their process."""

from argparse import ArgumentParser
from importlib import import_module

from django.core.management.base import CommandError

from .terminal.arguments import Options, count


def add_metrics(parser: ArgumentParser) -> None:
    """Add --metrics-port and --metrics-host."""
    parser.add_argument(
        "--metrics-port",
        type=count,
        metavar="PORT",
        help="serve metrics for Prometheus, /healthz and /readyz on this port",
    )
    parser.add_argument(
        "--metrics-host",
        default="127.0.0.1",
        metavar="ADDRESS",
        help="address for --metrics-port, 0.0.0.0 for all (default: 127.0.0.1)",
    )


def check_metrics_extra(options: Options) -> None:
    """Raise ImproperlyConfigured if metrics are requested without the extra [metrics].

    Call it before the project's URLconf is imported, which could fail for the same reason.
    """
    if options["metrics_port"]:
        import_module("django_mqlite.http.metrics")


def serve_metrics(using: str, options: Options) -> None:
    """Serve the metrics if the options say so; the thread ends with the process.

    Raises CommandError for an address that cannot be used.
    """
    host, port = options["metrics_host"], options["metrics_port"]
    if not port:
        return
    from django_mqlite.http.metrics import serve  # noqa: PLC0415 - needs the extra [metrics]

    try:
        serve(using, host=host, port=port)
    except (OSError, OverflowError) as error:
        raise CommandError(f"Cannot serve metrics on {host}:{port}: {error}.") from error
