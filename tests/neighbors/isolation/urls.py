from django.contrib import admin
from django.http import HttpResponse
from django.template import Context, Template
from django.urls import include, path
from django.views.generic import ListView

from django_mqlite.http.health import health
from django_mqlite.models import Message

BAR = "{% load mqlite %}{% mqlite_progress id show_result=True show_error=True %}"


def bar(request):
    return HttpResponse(Template(BAR).render(Context({"id": request.GET["id"]})))


class CountView(ListView):
    queryset = Message.objects.all()

    def render_to_response(self, context):
        return HttpResponse(len(context["object_list"]))


urlpatterns = [
    path("admin/", admin.site.urls),
    path("bar/", bar),
    path("calls/", CountView.as_view()),
    path("health/queues/", health),
    path("mqlite/", include("django_mqlite.http.urls")),
    path("progress/", include("django_mqlite.progress.urls")),
]
