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


def test_value_that_is_posted_during_a_send_follows_it():
    class Interrupted(socket.socket):
        def send(self, data):
            while posts:
                sender.post(*posts.pop(0))
            return super().send(data)

    posts = [(2, 3), (4,)]
    first, second = socket.socketpair()
    with Interrupted(fileno=first.detach()) as end, second:
        sender, receiver = Channel(end, blocking=True), Channel(second, blocking=False)

        sender.post(1)

        assert receiver.receive() == [1, 2, 3, 4]
