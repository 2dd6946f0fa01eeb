"""The path that progress bars poll: `path("progress/", include("django_mqlite.progress.urls"))`."""

from django.urls import path

from .views import poll

app_name = "mqlite_progress"
urlpatterns = [path("<str:signed>/", poll, name="poll")]
