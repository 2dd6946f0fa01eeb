"""Claim messages under a lease or delete them, and repeat a claim whose response was lost."""
