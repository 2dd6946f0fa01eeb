"""Exponential backoff: the delay before a retry of a delivery, a query, a request or a start."""


def doubled[Number: (int, float)](retries: int, *, first: Number, longest: Number) -> Number:
    """Return the pause after this number of earlier ones: `first`, doubled for each of them.

    The exponent is limited, because Python would compute 2**10_000 exactly and slowly.
    """
    return min(first * (1 << min(retries, 62)), longest)


def backoff_ms(delivery_count: int, *, base_ms: int, max_ms: int, chance: float) -> int:
    """Return an exponential delay with equal jitter: half of `base · 2^(n-1)` plus a random half.

    `delivery_count` counts from 1, `chance` is in [0, 1). The result is never above `max_ms`.
    Source: "Exponential Backoff And Jitter", AWS Architecture Blog, 2015 ("equal jitter").
    """
    ceiling = doubled(max(delivery_count, 1) - 1, first=base_ms, longest=max_ms)
    return int(ceiling / 2 + ceiling / 2 * chance)
