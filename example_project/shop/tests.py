"""Tests that need no worker: `python -m example_project.manage test example_project`."""

from datetime import timedelta

from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import TestCase

from django_mqlite.testing import FakeClock, drain

from .models import Article, Order
from .tasks import accept


class FulfillmentTests(TestCase):
    def setUp(self):
        self.clock = self.enterContext(FakeClock())
        self.order = Order.objects.create(customer_id=1, article_id=1)
        self.accept()

    def accept(self):
        accept.using(group_id="customer-1").enqueue(self.order.pk)
        drain(raise_errors=True)

    def assert_order(self, status, *, is_refunded):
        drain(raise_errors=True)
        self.order.refresh_from_db()
        assert (self.order.status, self.order.payments.get().is_refunded) == (status, is_refunded)

    def test_packed_order_is_shipped_and_reviewed_a_week_later(self):
        self.client.post(f"/orders/{self.order.pk}/pack/")
        with self.assertNoLogs("example_project.shop.tasks"):
            self.assert_order("shipped", is_refunded=False)

        self.clock.advance(timedelta(days=7))

        with self.assertLogs("example_project.shop.tasks"):
            drain(raise_errors=True)

    def test_order_that_is_not_packed_in_two_days_is_refunded(self):
        self.clock.advance(timedelta(days=2))

        self.assert_order("cancelled", is_refunded=True)

    def test_cancelled_order_is_refunded(self):
        self.client.post(f"/orders/{self.order.pk}/cancel/")

        self.assert_order("cancelled", is_refunded=True)

    def assert_too_late(self, text):
        for button in ("pack", "cancel"):
            page = self.client.post(f"/orders/{self.order.pk}/{button}/", follow=True)
            self.assertContains(page, text)

    def test_shipped_order_is_neither_packed_again_nor_cancelled(self):
        self.client.post(f"/orders/{self.order.pk}/pack/")
        drain(raise_errors=True)

        self.assert_too_late("This order is already shipped.")

        assert drain() == []

    def test_cancelled_order_is_neither_packed_nor_cancelled_again(self):
        self.client.post(f"/orders/{self.order.pk}/cancel/")
        drain(raise_errors=True)

        self.assert_too_late("This order is already cancelled.")

    def test_order_that_is_handled_twice_is_charged_once(self):
        self.accept()

        self.assert_order("accepted", is_refunded=False)


class StockTests(TestCase):
    def upload(self, content):
        return self.client.post("/stock/", {"file": SimpleUploadedFile("stock.csv", content)})

    def test_spreadsheet_export_is_imported(self):
        self.upload("Inventory\r\nStock;Name\r\n3;crêpe pan\r\n;\r\n".encode("utf-16"))

        drain(raise_errors=True)

        assert Article.objects.get(name="crêpe pan").stock == 3
        self.assertContains(self.client.get("/stock/"), "Articles imported: 1.")

    def test_ambiguous_row_is_refused_with_its_line(self):
        for row in (b"mug,1.200", b"mug,1,200", b"Total,3"):
            self.assertContains(self.upload(b"name,stock\ncup,3\n" + row), "Line 3")

        assert drain() == []
