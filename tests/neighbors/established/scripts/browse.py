"""Send requests, and print the responses."""

from django.contrib.auth.models import User
from django.test import Client


def run(title):
    client = Client(headers={"host": "localhost", "origin": "http://localhost:3000"})
    book = client.post("/books/", {"title": title, "price": "9.90"}).json()
    client.patch(f"/books/{book['id']}/", {"price": "12.50"}, content_type="application/json")
    response = client.get("/books/", {"title": title})
    print(response.json(), response["Access-Control-Allow-Origin"])

    client.force_login(User.objects.create_superuser(title))
    for url in ("/admin/", "/health/", "/silk/", "/static/admin/css/base.css"):
        response = client.get(url)
        assert response.status_code == 200, url
        print(url, "has the toolbar:", b"djDebug" in response.getvalue())
