"""Small tools that every layer uses. None of them imports Django."""
