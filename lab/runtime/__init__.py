"""Starts the lab's cluster, opens shells in its services, and cleans up afterwards."""
