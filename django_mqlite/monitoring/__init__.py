"""Statistics, health checks, alerts, and the search for messages. Nothing here changes one."""
