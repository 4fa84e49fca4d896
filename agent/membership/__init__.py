"""The node's membership of a cluster: its identity, joining, and the managers' addresses."""
