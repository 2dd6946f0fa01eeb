"""Store messages under the rules of their queue."""
