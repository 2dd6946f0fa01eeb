"""Run and record each kind of step."""
