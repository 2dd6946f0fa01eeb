"""A task of the established site, as seen through its query cache, history and log."""

from books.models import Book
from django_db_logger.models import StatusLog
from shop.tasks import add_book

from .common import admin_pages, logged_in, wait_for_worker


def run():
    books = Book.objects.filter(title="Beloved")
    assert books.count() == 0

    add_book.enqueue("Beloved")
    wait_for_worker()

    assert books.count() == books.get().history.count() == 1
    assert StatusLog.objects.filter(msg="Added Beloved").count() == 1
    client = logged_in()
    assert {client.get(url).status_code for url in admin_pages()} == {200}
