"""The socket between a worker's main process and a child."""

import socket

import pytest

from django_mqlite.worker.processes.channel import Channel


@pytest.fixture
def ends():
    first, second = socket.socketpair()
    with first, second:
        yield Channel(first, blocking=False), Channel(second, blocking=False)


def test_send_keeps_what_the_socket_does_not_accept(ends):
    sender, receiver = ends
    values, received = [1, b"x" * 3_000_000, "last"], []

    assert all(sender.send(value) for value in values)

    assert sender.has_unsent
    while len(received) < len(values):
        received += receiver.receive()
        sender.flush()
    assert (received, sender.has_unsent) == (values, False)


def test_closed_end_is_reported_to_both_directions(ends):
    sender, receiver = ends
    sender.send("last")

    sender.close()

    assert (receiver.receive(), receiver.send(1), sender.send(1)) == (["last"], False, False)
    with pytest.raises(EOFError):
        receiver.receive()
