"""An editor publishes a page, uploads an image and a document, finds them, and deletes them."""

from io import BytesIO
from pathlib import Path

from django.core.files.uploadedfile import SimpleUploadedFile
from django.urls import reverse
from PIL import Image as Picture
from wagtail.documents.models import Document
from wagtail.images.models import Image
from wagtail.models import Page, ReferenceIndex, Site
from wagtail.search.backends import get_search_backend

from django_mqlite.models import Message, Queue

from .common import logged_in, wait_for_worker


def run():
    client = logged_in()
    wait_for_worker()  # migrations save pages
    publish(client)
    picture = BytesIO()
    Picture.new("RGB", (64, 64)).save(picture, "PNG")
    upload_and_delete(client, Image, "wagtailimages", "heron.png", picture.getvalue())
    upload_and_delete(client, Document, "wagtaildocs", "heron.txt", b"A wading bird.")
    ran = set(Message.objects.filter(state="completed").values_list("subject", flat=True))
    assert {path.rpartition(".")[2] for path in ran} >= {
        "insert_or_update_object_task",
        "update_reference_index_task",
        "delete_file_from_storage_task",
    }, ran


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
