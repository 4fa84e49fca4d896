"""Shared test support: fakes of the clock, entropy and network, and launchers of real servers."""
