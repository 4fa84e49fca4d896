"""The manager's HTTP API, which turns requests into calls to the package `cluster.control`."""
