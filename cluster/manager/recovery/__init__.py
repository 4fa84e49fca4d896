"""Recovery: restoring a backup, replacing the engine, and continuing after a lost quorum."""
