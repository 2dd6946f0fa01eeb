"""Claim messages, keep their leases, and settle them."""
