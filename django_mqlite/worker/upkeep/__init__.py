"""A worker's background jobs: the reaper, schedules, its heartbeat, alerts and watchdogs."""
