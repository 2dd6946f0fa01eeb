"""A module for the tasks that tests define."""

import logging

logger = logging.getLogger("bakery.orders")
