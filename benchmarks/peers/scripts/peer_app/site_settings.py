"""The settings of `startproject`, including the admin and the middleware, with one contender."""

import json
import os

from shop.settings import *  # noqa: F403
from shop.settings import DATABASES, INSTALLED_APPS

from peer_app import settings as peer

globals().update(
    (name, getattr(peer, name))
    for name in ("APP", "TASKS", "MQLITE", "DATABASE_ROUTERS")
    if hasattr(peer, name)
)
ALLOWED_HOSTS = ["testserver"]
DEBUG = False
ROOT_URLCONF = "peer_app.urls"
INSTALLED_APPS += peer.INSTALLED_APPS
DATABASES["default"] |= {name: peer.DATABASE[name] for name in ("ENGINE", "NAME")}
DATABASES["default"] |= json.loads(os.environ["PEER_DATABASE_SETTINGS"])
