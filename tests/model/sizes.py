"""The number of examples of a model test."""

import os

import pytest
from hypothesis import settings


def sizes(short: int, long: int) -> list:
    """Return a short and a long run, or the one that the profile or the environment requests."""
    if settings.get_current_profile_name() == "thorough":
        return [pytest.param(4 * long, id="thorough")]
    if examples := os.environ.get("MQLITE_TEST_MODEL_EXAMPLES"):
        return [int(examples)]
    return [
        pytest.param(short, id="short"),
        pytest.param(long, id="long", marks=pytest.mark.exhaustive),
    ]
