"""The agent's unix socket APIs: a socket for each service, and a control socket for root."""
