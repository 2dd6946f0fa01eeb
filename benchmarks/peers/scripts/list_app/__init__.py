"""The app with the real task written for lists. Only the contenders that make lists have it."""
