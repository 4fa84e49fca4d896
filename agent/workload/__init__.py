"""The local interfaces: a socket for each service, and one for root."""
