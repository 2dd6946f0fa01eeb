"""The conditions with which query sets select messages by their contents."""
