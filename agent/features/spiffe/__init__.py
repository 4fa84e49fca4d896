"""The command `strongroom-agent spiffe`, which serves the SPIFFE Workload API for one service.

This optional feature does not depend on any other feature.
"""
