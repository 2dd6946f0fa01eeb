"""Tests that need no worker: `python -m example_project.manage test example_project`."""

from datetime import timedelta
from unittest.mock import patch

from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import TestCase

from django_mqlite.testing import FakeClock, drain

from . import payment, tasks
from .models import Article, Order
from .tasks import accept, fulfill


class FulfillmentTests(TestCase):
    def setUp(self):
        self.clock = self.enterContext(FakeClock())
        self.order = Order.objects.create(customer_id=1, article_id=1)
        self.stock = self.order.article.stock
        self.order.article.take_one()
        self.accept()

    def accept(self):
        accept.using(group_id="customer-1").enqueue(self.order.pk)
        drain(raise_errors=True)

    def assert_order(self, status, *, is_refunded):
        drain(raise_errors=True)
        self.order.refresh_from_db()
        assert (self.order.status, self.order.payments.get().is_refunded) == (status, is_refunded)
        taken = self.stock - Article.objects.get(pk=self.order.article_id).stock
        assert taken == (0 if status == "cancelled" else 1)

    def cancel(self):
        return self.client.post(f"/orders/{self.order.pk}/cancel/", follow=True)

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

    def test_double_click_on_cancel_returns_the_article_once(self):
        for _ in range(2):
            self.assertContains(self.cancel(), "will be cancelled")

        self.assert_order("cancelled", is_refunded=True)

    def test_discarded_order_is_cancelled(self):
        fulfill.calls.discard()

        for _ in range(2):
            self.assertContains(self.cancel(), "will be cancelled")

        self.assert_order("cancelled", is_refunded=True)

    def test_order_whose_refund_has_failed_is_cancelled_by_the_next_click(self):
        self.cancel()
        with patch.object(payment, "refund", side_effect=ConnectionError), self.assertLogs():
            drain()
        self.assert_order("accepted", is_refunded=False)

        self.assertContains(self.cancel(), "will be cancelled")

        self.assert_order("cancelled", is_refunded=True)

    def test_cancellation_without_a_run_is_refused(self):
        fulfill.calls.delete()

        self.assertContains(self.cancel(), "cannot be cancelled now")

        self.assert_order("accepted", is_refunded=False)

    def test_cancellation_is_refused_while_the_charge_is_in_doubt(self):
        self.order = Order.objects.create(customer_id=1, article_id=1)
        accept.using(group_id="customer-1").enqueue(self.order.pk)
        run = fulfill.calls.with_arguments(order_id=self.order.pk)
        with patch.object(payment, "charge", side_effect=lambda *_, **__: run.discard()):
            drain()

        self.assertContains(self.cancel(), "cannot be cancelled now")

    def test_cancellation_before_the_worker_ships_stops_a_packed_parcel(self):
        self.client.post(f"/orders/{self.order.pk}/pack/")
        self.cancel()

        self.assert_order("cancelled", is_refunded=True)

    def test_cancellation_while_the_worker_ships_changes_nothing(self):
        set_status = tasks.set_status

        def ship(order_id, status):
            self.assertContains(self.cancel(), "unless it has been shipped")
            set_status(order_id, status)

        self.client.post(f"/orders/{self.order.pk}/pack/")
        with patch.object(tasks, "set_status", ship):
            self.assert_order("shipped", is_refunded=False)

        self.clock.advance(timedelta(days=7))
        self.assert_order("shipped", is_refunded=False)
        assert fulfill.get_result(self.order.run_id).return_value == "shipped"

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

    def test_name_with_a_joined_emoji_is_imported(self):
        name = "apron \N{WOMAN}\N{ZERO WIDTH JOINER}\N{COOKING}"
        self.upload(f"name,stock\n{name},3".encode())

        drain(raise_errors=True)

        assert Article.objects.get(name=name).stock == 3

    def test_invisible_or_misleading_name_is_refused(self):
        for name in ("", "\N{ZERO WIDTH JOINER}", "mug\a", "\N{RIGHT-TO-LEFT OVERRIDE}gum"):
            self.assertContains(self.upload(f"name,stock\n{name},3".encode()), "printable")

    def test_ambiguous_row_is_refused_with_its_line(self):
        for row in (b"mug,1.200", b"mug,1,200", b"Total,3"):
            self.assertContains(self.upload(b"name,stock\ncup,3\n" + row), "Line 3")

        assert drain() == []
