"""The delay before a retry, which the store and the retry policies share."""


def backoff_ms(delivery_count: int, *, base_ms: int, max_ms: int, chance: float) -> int:
    """Return an exponential delay with equal jitter: half of `base · 2^(n-1)` plus a random half.

    `delivery_count` counts from 1, `chance` is in [0, 1). The result is never above `max_ms`. The
    exponent is limited first, because Python would compute 2**10_000 exactly and slowly. Source:
    "Exponential Backoff And Jitter", AWS Architecture Blog, 2015 ("equal jitter").
    """
    exponent = min(max(delivery_count, 1) - 1, 62)
    ceiling = min(base_ms * 2**exponent, max_ms)
    return int(ceiling / 2 + ceiling / 2 * chance)
