"""Serves the Docker Engine API on port 7443, by calling Strongroom's own `/v1` operations.

`strongroom context export` writes the TLS files that Docker clients need. This feature needs the
`events` feature.
"""
