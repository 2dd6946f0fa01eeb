"""The parts that all commands share: arguments, input, output and exit codes."""
