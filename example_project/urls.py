"""The shop at /, its admin at /admin/."""

from django.contrib import admin
from django.urls import include, path

urlpatterns = [
    path("", include("example_project.shop.urls")),
    path("admin/", admin.site.urls),
    path("progress/", include("django_mqlite.progress.urls")),
]
