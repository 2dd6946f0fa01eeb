"""Third-party apps in real projects, with a real worker. The nox session `neighbors` runs them."""
