"""Renew leases, and end them without a settle: expired ones, a dead worker's, and single ones."""
