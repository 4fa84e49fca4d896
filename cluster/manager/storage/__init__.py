"""A manager's storage engine: creating, starting, pausing, compacting and copying it."""
