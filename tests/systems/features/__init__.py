"""Shows that every feature can be deleted: `make test-features`."""
