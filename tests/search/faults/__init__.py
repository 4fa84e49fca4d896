"""Injects faults into a running cluster, and checks that its guarantees still hold."""
