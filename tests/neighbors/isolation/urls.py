from django.contrib import admin
from django.http import HttpResponse
from django.template import Context, Template
from django.urls import include, path

from django_mqlite.http.health import health

BAR = "{% load mqlite %}{% mqlite_progress id show_result=True show_error=True %}"


def bar(request):
    return HttpResponse(Template(BAR).render(Context({"id": request.GET["id"]})))


urlpatterns = [
    path("admin/", admin.site.urls),
    path("bar/", bar),
    path("health/queues/", health),
    path("progress/", include("django_mqlite.progress.urls")),
]
