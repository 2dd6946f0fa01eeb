import logging

from debug_toolbar.toolbar import debug_toolbar_urls
from django.contrib import admin
from django.urls import include, path
from django_filters.rest_framework import DjangoFilterBackend
from health_check.views import HealthCheckView
from rest_framework import routers, serializers, viewsets

from .models import Book


class BookSerializer(serializers.ModelSerializer):
    class Meta:
        model = Book
        fields = ["id", "title", "price"]


class Books(viewsets.ModelViewSet):
    queryset = Book.objects.order_by("pk")
    serializer_class = BookSerializer
    filter_backends = [DjangoFilterBackend]
    filterset_fields = ["title"]

    def perform_create(self, serializer):
        logging.getLogger("books").info("Added %s", serializer.save())


router = routers.SimpleRouter()
router.register("books", Books)
urlpatterns = [
    path("admin/", admin.site.urls),
    path("health/", HealthCheckView.as_view(checks=["health_check.Database"])),
    path("silk/", include("silk.urls")),
    *router.urls,
    *debug_toolbar_urls(),
]
