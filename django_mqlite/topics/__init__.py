"""Topics: publish a message to every subscribed queue whose filter matches."""
