from django.urls import path

from . import stock, views

urlpatterns = [
    path("", views.front, name="front"),
    path("orders/", views.place_order, name="place-order"),
    path("orders/<int:pk>/pack/", views.pack_order, name="pack-order"),
    path("orders/<int:pk>/cancel/", views.cancel_order, name="cancel-order"),
    path("stock/", stock.stock_page, name="stock"),
]
