"""A manager's `/metrics` in Prometheus' format. It needs no other feature."""
