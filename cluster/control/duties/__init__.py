"""Duties: the background jobs of a cluster. One elected manager at a time runs them."""
