from django.contrib import admin
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from . import tasks
from .models import Order

PAGE = "<html><body>{}</body></html>"


def order(request, task):
    with transaction.atomic():
        order = Order.objects.create(name=request.POST["name"])
        getattr(tasks, task).enqueue(order.pk)
        transaction.set_rollback("cancel" in request.POST)
    return HttpResponse(PAGE.format("Thank you"))


async def order_async(request):
    order = await Order.objects.acreate(name=request.POST["name"])
    await tasks.ship_from_async_view.aenqueue(order.pk)
    return HttpResponse(PAGE.format("Thank you"))


urlpatterns = [
    path("admin/", admin.site.urls),
    path("order/ship_from_async_view/", order_async),
    path("order/<task>/", order),
]
