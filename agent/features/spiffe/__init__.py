"""The SPIFFE Workload API for one service: `strongroom-agent spiffe`. Needs no other feature."""
