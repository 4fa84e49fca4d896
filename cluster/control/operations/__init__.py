"""Handles the requests of operators, nodes and managers, with one module per type of object."""
