"""The command `service`."""
