"""Real managers and agents in one process, on simulated time."""
