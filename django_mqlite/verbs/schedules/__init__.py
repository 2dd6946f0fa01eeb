"""Recurring schedules and their ticks."""
