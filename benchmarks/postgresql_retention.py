"""How long does a sweep take on PostgreSQL, beside 100,000 dead letters?"""

from benchmarks.retention import run

__all__ = ["run"]
