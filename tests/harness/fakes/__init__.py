"""Stand-ins for the clock, entropy, a terminal, and the other end of a connection."""
