"""The admin, and the views whose time is measured."""

from django.contrib import admin
from django.http import HttpResponse
from django.urls import path
from starts import BODY

from peer_app.models import Customer
from peer_app.tasks import noop


def read(request):
    return HttpResponse(Customer.objects.first())


def save(request):
    return HttpResponse(Customer.objects.create(name="Ada"))


def enqueue(request):
    response = save(request)
    noop.enqueue(body=BODY)
    return response


urlpatterns = [
    path("admin/", admin.site.urls),
    *(path(view.__name__, view) for view in (read, save, enqueue)),
]
