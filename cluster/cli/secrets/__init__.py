"""The commands `secret` and `config`."""
