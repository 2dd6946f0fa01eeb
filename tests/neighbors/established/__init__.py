"""A site with popular packages, which does not know the queue. Tests copy it as the app `books`."""
