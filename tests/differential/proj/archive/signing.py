"""A serializer that signs its pickles."""

import hmac
import pickle

from django.conf import settings
from kombu.serialization import register

from ..events import record


def digest(data):
    return hmac.digest(settings.SECRET_KEY.encode(), data, "sha512")


def dumps(value):
    data = pickle.dumps(value)
    return data + digest(data)


def loads(signed):
    data, signature = signed[:-64], signed[-64:]
    if not hmac.compare_digest(signature, digest(data)):
        record("wrong signature")
        raise ValueError("wrong signature")
    return pickle.loads(data)


register("sealed", dumps, loads, "application/x-sealed", "binary")
