"""Cancel, redrive and resume runs."""
