"""The process that sends a mail to each line of its input; it prints the start and the end."""

import sys
import time

import django
from django.core.mail import send_mass_mail

TEXT = "Our spring collection has arrived, and this line is as long as most.\n" * 30

if __name__ == "__main__":
    django.setup()
    mails = [("News", TEXT, "shop@example.com", [to]) for to in sys.stdin.read().split()]
    started_at = time.time()
    send_mass_mail(mails)
    print(started_at, time.time())
