"""The plain loop: one thread calls the real task on one open connection, and commits each row."""

import sys

import django

django.setup()
from peer_app.tasks import real

customer_id, count = map(int, sys.argv[1:])
for number in range(count):
    real(customer_id, number)
