"""Scripts that use a project as its visitors would, each in a process with its settings."""
