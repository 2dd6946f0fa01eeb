"""The Celery project in a real worker."""

from celery import chord

from .project import add, errback, fail, notes, total


def test_burst_finishes_chains_and_chords(database):
    summed = chord([add.s(1, 2) | add.s(3), add.s(4, 5)], total.s())()
    failed = chord([fail.s(), add.s(0, 0)], total.s().on_error(errback.s()))()

    worker = database.start("--burst")

    assert worker.exit_code() == 0, worker.output
    assert (summed.result, failed.state) == (15, "FAILURE")
    assert notes().count("errback ChordError") == 1
