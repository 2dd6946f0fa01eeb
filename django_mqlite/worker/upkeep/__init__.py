"""A worker's background jobs: the reaper, its heartbeat, and watchdogs."""
