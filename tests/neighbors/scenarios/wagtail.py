"""An editor publishes a page, uploads an image and a document, finds them, and deletes them."""

from io import BytesIO
from pathlib import Path
from unittest import mock

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import IntegrityError, connection
from django.db.models import QuerySet
from django.urls import reverse
from PIL import Image as Picture
from wagtail.documents.models import Document
from wagtail.images.models import Image
from wagtail.models import Page, ReferenceIndex, Site
from wagtail.search.backends import get_search_backend
from wagtail.search.models import IndexEntry

from django_mqlite.models import Message, Queue

from .common import logged_in, wait_for_worker


def picture():
    file = BytesIO()
    Picture.new("RGB", (64, 64)).save(file, "PNG")
    return file.getvalue()


UPLOADS = (
    (Image, "wagtailimages", "heron.png", picture()),
    (Document, "wagtaildocs", "heron.txt", b"A wading bird."),
)


def run():
    client = logged_in()
    wait_for_worker()  # migrations save pages
    publish(client)
    for upload in UPLOADS:
        upload_and_delete(client, *upload)
        upload_in_chooser(client, *upload)
    ran = set(Message.objects.filter(state="completed").values_list("subject", flat=True))
    assert {path.rpartition(".")[2] for path in ran} >= {
        "insert_or_update_object_task",
        "update_reference_index_task",
        "delete_file_from_storage_task",
    }, ran


def fail_to_upload():
    client = logged_in()
    wait_for_worker()
    for upload in UPLOADS:
        with pytest.raises(IntegrityError, match="wagtailsearch_indexentry"):
            upload_in_chooser(client, *upload)


def post(client, url, data=None):
    response = client.post(url, data)
    assert response.status_code == 302, (url, response.status_code)


def search(model, text):
    return [found.pk for found in get_search_backend().search(text, model)]


def publish(client):
    home = Site.objects.get().root_page
    url = reverse("wagtailadmin_pages:add", args=["home", "homepage", home.pk])
    queue = Queue.objects.get(name="default")
    queue.pause()

    post(client, url, {"title": "Kingfisher", "slug": "kingfisher", "action-publish": "1"})

    assert client.get("/kingfisher/").status_code == 200
    assert search(Page, "kingfisher") == []  # it is the worker that indexes
    queue.resume()
    wait_for_worker()
    assert search(Page, "kingfisher") == [Page.objects.get(slug="kingfisher").pk]
    assert b"Kingfisher</a>" in client.get("/search/?query=kingfisher").content


def upload_and_delete(client, model, namespace, name, content):
    data = {"title": "Heron", "file": SimpleUploadedFile(name, content), "tags": "bird"}
    post(client, reverse(f"{namespace}:add"), data)
    wait_for_worker()
    stored = model.objects.get()
    file = Path(stored.file.path)
    assert file.exists()
    assert search(model, "heron") == [stored.pk]
    assert ReferenceIndex.get_references_for_object(stored).exists()

    post(client, reverse(f"{namespace}:delete", args=[stored.pk]))

    wait_for_worker()
    assert not file.exists()
    assert search(model, "heron") == []


def upload_in_chooser(client, model, namespace, name, content):
    """Let the worker run at the worst moment: just before the request inserts the index entry."""
    queue, bulk_create = Queue.objects.get(name="default"), QuerySet.bulk_create

    def create_after_worker(rows, *arguments, **options):
        if rows.model is IndexEntry and not connection.in_atomic_block:  # or it sees no task
            queue.resume()
            wait_for_worker()
        return bulk_create(rows, *arguments, **options)

    data = {"title": "Egret", "file": SimpleUploadedFile(name, content), "tags": "bird"}
    data = {f"{model._meta.model_name}-chooser-upload-{key}": data[key] for key in data}
    queue.pause()

    with mock.patch.object(QuerySet, "bulk_create", create_after_worker):
        response = client.post(reverse(f"{namespace}_chooser:create"), data)

    assert response.json()["step"] == "chosen"
    queue.resume()
    wait_for_worker()
    assert search(model, "egret") == [model.objects.get().pk]
